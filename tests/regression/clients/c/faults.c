// Preloaded into a server, it makes the C library misbehave while certain files exist in the server's working directory:
//
//   slow-resolver   "localhost" takes two seconds to resolve
//   dead-resolver   it does not resolve
//   slow-disk       fdatasync takes longer by the milliseconds in the file, or by 300
//   hung-disk       fdatasync does not return
//   frozen-THREAD   the thread with this name does not wake up from a timed wait, in which it holds no lock

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <linux/futex.h>
#include <netdb.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

static int exists(const char *file) { return access(file, F_OK) == 0; }

static void wait_while_exists(const char *file) {
    int saved = errno;
    while (exists(file)) usleep(10000);
    errno = saved;
}

static void sleep_if_exists(const char *name) {
    FILE *file = fopen(name, "re");
    if (!file) return;

    unsigned milliseconds;
    if (fscanf(file, "%u", &milliseconds) != 1) milliseconds = 300;
    fclose(file);
    usleep(milliseconds * 1000);
}

int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints, struct addrinfo **found) {
    __typeof__(getaddrinfo) *real = dlsym(RTLD_NEXT, "getaddrinfo");
    if (!name || strcmp(name, "localhost") != 0) return real(name, service, hints, found);

    if (exists("slow-resolver")) sleep(2);
    if (exists("dead-resolver")) return EAI_AGAIN;
    return real("127.0.0.1", service, hints, found);
}

int fdatasync(int file) {
    __typeof__(fdatasync) *real = dlsym(RTLD_NEXT, "fdatasync");
    sleep_if_exists("slow-disk");
    wait_while_exists("hung-disk");
    return real(file);
}

long syscall(long number, ...) {
    static __typeof__(syscall) *real;
    if (!real) real = dlsym(RTLD_NEXT, "syscall");

    long arguments[6];
    va_list list;
    va_start(list, number);
    for (int i = 0; i < 6; i++) arguments[i] = va_arg(list, long);
    va_end(list);
    long result = real(number, arguments[0], arguments[1], arguments[2], arguments[3], arguments[4], arguments[5]);

    if (number == SYS_futex && (arguments[1] & FUTEX_CMD_MASK) == FUTEX_WAIT_BITSET && arguments[3] != 0) {
        char file[32] = "frozen-";
        prctl(PR_GET_NAME, file + strlen(file));
        wait_while_exists(file);
    }
    return result;
}
