//! The few system calls that no safe library offers: device ioctls, and suspending a thread. The only place with
//! `unsafe`.
#![expect(
    unsafe_code,
    reason = "these calls take untyped arguments; every one here passes a value of the kernel's own type that outlives it"
)]

use std::fs::{File, OpenOptions};
use std::io;
use std::net::{Ipv4Addr, UdpSocket};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::process::{Pid, Signal, kill_process};

/// `_IOR('X', 125, __u32)`.
const EXT4_IOC_SHUTDOWN: libc::Ioctl = 0x8004_587d;
/// Shut down immediately, without flushing the in-memory journal.
const EXT4_NO_LOG_FLUSH: u32 = 2;
const LOOP_CTL_GET_FREE: libc::Ioctl = 0x4c82;
const LOOP_CONFIGURE: libc::Ioctl = 0x4c0a;
const LOOP_FLAGS_AUTOCLEAR: u32 = 4;
const SECTOR_BYTES: u32 = 4096;

/// `struct loop_info64`.
#[repr(C)]
struct LoopInfo {
    device: u64,
    inode: u64,
    rdevice: u64,
    offset: u64,
    size_limit: u64,
    number: u32,
    encrypt_type: u32,
    encrypt_key_size: u32,
    flags: u32,
    file_name: [u8; 64],
    crypt_name: [u8; 64],
    encrypt_key: [u8; 32],
    init: [u64; 2],
}

/// `struct loop_config`.
#[repr(C)]
struct LoopConfig {
    fd: u32,
    block_size: u32,
    info: LoopInfo,
    reserved: [u64; 8],
}

/// Stops an ext4 file system as a power cut would: nothing that is only in memory reaches its device any more.
pub(crate) fn shut_down_ext4(mount_point: &Path) -> io::Result<()> {
    let dir = File::open(mount_point)?;
    let how = EXT4_NO_LOG_FLUSH;
    // SAFETY: the request reads one u32, which lives until the call returns.
    check(unsafe { libc::ioctl(dir.as_raw_fd(), EXT4_IOC_SHUTDOWN, &raw const how) }).map(drop)
}

/// A block device over a file; it goes away by itself once nothing has it open or mounted.
#[derive(Debug)]
pub(crate) struct LoopDevice {
    pub(crate) path: PathBuf,
    /// Keeps the device until it is mounted.
    _device: File,
}

/// Attaches a file to a free loop device; retries if another process takes the device first.
pub(crate) fn attach_loop(image: &Path) -> io::Result<LoopDevice> {
    const TRIES: u32 = 32;

    let backing = OpenOptions::new().read(true).write(true).open(image)?;
    let control = OpenOptions::new()
        .read(true)
        .write(true)
        .open("/dev/loop-control")?;
    let mut last_error = io::Error::from(io::ErrorKind::NotFound);
    for _ in 0..TRIES {
        // SAFETY: the request takes no argument.
        let number = check(unsafe { libc::ioctl(control.as_raw_fd(), LOOP_CTL_GET_FREE) })?;
        let path = PathBuf::from(format!("/dev/loop{number}"));
        let device = OpenOptions::new().read(true).write(true).open(&path)?;
        match configure_loop(&device, backing.as_raw_fd()) {
            Ok(()) => {
                return Ok(LoopDevice {
                    path,
                    _device: device,
                });
            }
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => last_error = error,
            Err(error) => return Err(error),
        }
    }

    Err(last_error)
}

fn configure_loop(device: &File, backing: RawFd) -> io::Result<()> {
    let config = LoopConfig {
        fd: backing.cast_unsigned(),
        block_size: SECTOR_BYTES,
        info: LoopInfo {
            device: 0,
            inode: 0,
            rdevice: 0,
            offset: 0,
            size_limit: 0,
            number: 0,
            encrypt_type: 0,
            encrypt_key_size: 0,
            flags: LOOP_FLAGS_AUTOCLEAR,
            file_name: [0; 64],
            crypt_name: [0; 64],
            encrypt_key: [0; 32],
            init: [0; 2],
        },
        reserved: [0; 8],
    };
    // SAFETY: the request reads one `struct loop_config`, laid out as the kernel's and alive until the call returns.
    check(unsafe { libc::ioctl(device.as_raw_fd(), LOOP_CONFIGURE, &raw const config) }).map(drop)
}

/// Opens a network device that hands whole IP packets to this process; it lives as long as the file.
pub(crate) fn open_tun(name: &str) -> io::Result<File> {
    let tun = OpenOptions::new()
        .read(true)
        .write(true)
        .custom_flags(libc::O_NONBLOCK)
        .open("/dev/net/tun")?;
    let mut request = interface_request(name);
    request.ifr_ifru.ifru_flags =
        libc::c_short::try_from(libc::IFF_TUN | libc::IFF_NO_PI).expect("the flags fit");

    // SAFETY: the request reads and writes one `struct ifreq`, alive until the call returns.
    check(unsafe {
        libc::ioctl(
            tun.as_raw_fd(),
            libc::TUNSETIFF as libc::Ioctl,
            &raw mut request,
        )
    })?;
    Ok(tun)
}

/// Gives an interface of this thread's network namespace an address and brings it up.
pub(crate) fn configure_interface(
    name: &str,
    address: Option<(Ipv4Addr, Ipv4Addr)>,
) -> io::Result<()> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    if let Some((address, mask)) = address {
        let mut request = interface_request(name);
        request.ifr_ifru.ifru_addr = socket_address(address);
        interface_call(&socket, libc::SIOCSIFADDR as libc::Ioctl, &mut request)?;
        request.ifr_ifru.ifru_netmask = socket_address(mask);
        interface_call(&socket, libc::SIOCSIFNETMASK as libc::Ioctl, &mut request)?;
    }

    let mut request = interface_request(name);
    request.ifr_ifru.ifru_flags =
        libc::c_short::try_from(libc::IFF_UP | libc::IFF_RUNNING).expect("the flags fit");
    interface_call(&socket, libc::SIOCSIFFLAGS as libc::Ioctl, &mut request)
}

fn interface_call(
    socket: &UdpSocket,
    request_code: libc::Ioctl,
    request: &mut libc::ifreq,
) -> io::Result<()> {
    // SAFETY: all requests used here read one `struct ifreq`, alive until the call returns.
    check(unsafe {
        libc::ioctl(
            socket.as_raw_fd(),
            request_code,
            std::ptr::from_mut(request),
        )
    })
    .map(drop)
}

fn interface_request(name: &str) -> libc::ifreq {
    assert!(
        name.len() < libc::IFNAMSIZ,
        "our own interface names are short"
    );
    // SAFETY: `struct ifreq` is plain numbers, for which zero is a value.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (slot, byte) in request.ifr_name.iter_mut().zip(name.bytes()) {
        *slot = byte.cast_signed();
    }
    request
}

fn socket_address(address: Ipv4Addr) -> libc::sockaddr {
    let [a, b, c, d] = address.octets().map(u8::cast_signed);
    libc::sockaddr {
        sa_family: libc::sa_family_t::try_from(libc::AF_INET).expect("a small number"),
        sa_data: [0, 0, a, b, c, d, 0, 0, 0, 0, 0, 0, 0, 0],
    }
}

/// Sets the firewall mark of the packets that a socket sends.
pub(crate) fn set_socket_mark(socket: &OwnedFd, mark: u32) -> io::Result<()> {
    let value = (&raw const mark).cast();
    let length = size_of_val(&mark) as libc::socklen_t;
    // SAFETY: the call reads one u32, which lives until it returns.
    check(unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_MARK,
            value,
            length,
        )
    })
    .map(drop)
}

/// Makes SIGTERM and SIGHUP only set the returned flag. Unlike `SIG_IGN`, a handler is not inherited by the programs that we start.
pub(crate) fn survive_termination_signals() -> &'static AtomicBool {
    catch_signals(&[libc::SIGTERM, libc::SIGHUP])
}

/// Like [`survive_termination_signals`], and also for the first Ctrl-C. A second one ends the process.
pub(crate) fn survive_first_interrupt() -> &'static AtomicBool {
    catch_signals(&[libc::SIGTERM, libc::SIGHUP, libc::SIGINT])
}

fn catch_signals(signals: &[libc::c_int]) -> &'static AtomicBool {
    static RECEIVED: AtomicBool = AtomicBool::new(false);
    extern "C" fn note_signal(signal: libc::c_int) {
        RECEIVED.store(true, Ordering::Relaxed);
        if signal == libc::SIGINT {
            // SAFETY: POSIX allows a handler to call `signal`.
            unsafe { libc::signal(signal, libc::SIG_DFL) };
        }
    }

    for &signal in signals {
        // SAFETY: the handler only stores to an atomic and restores a default action, which is safe at any moment.
        unsafe { libc::signal(signal, note_signal as *const () as libc::sighandler_t) };
    }
    &RECEIVED
}

pub(crate) fn send_signal(pid: u32, signal: Signal) -> io::Result<()> {
    let target = i32::try_from(pid).ok().and_then(Pid::from_raw);
    Ok(kill_process(
        target.ok_or(io::ErrorKind::InvalidInput)?,
        signal,
    )?)
}

fn check(result: libc::c_int) -> io::Result<libc::c_int> {
    if result < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(result)
}

/// Stops one thread of another process and waits until it has stopped, which is after its pending disk I/O returns. The
/// kernel resumes it when the calling thread exits, for any reason.
pub(crate) fn stop_thread(thread: u32) -> io::Result<()> {
    let thread = libc::pid_t::try_from(thread).map_err(|_| io::ErrorKind::InvalidInput)?;
    for request in [libc::PTRACE_SEIZE, libc::PTRACE_INTERRUPT] {
        // SAFETY: both requests take numbers only.
        let done = unsafe { libc::ptrace(request, thread, 0, 0) };
        check(libc::c_int::try_from(done).unwrap_or(-1))?;
    }
    match wait_status(thread, 0) {
        Some(status) if libc::WIFSTOPPED(status) => Ok(()),
        _ => Err(io::ErrorKind::NotFound.into()),
    }
}

/// Polls the status of a stopped thread; a killed thread cannot exit until it is polled. Returns false once it is gone.
pub(crate) fn is_still_stopped(thread: u32) -> bool {
    let thread = libc::pid_t::try_from(thread).unwrap_or(-1);
    wait_status(thread, libc::WNOHANG).is_some_and(|status| status == 0 || libc::WIFSTOPPED(status))
}

/// Returns the wait status of a traced thread; 0 if it has not changed since the last call.
fn wait_status(thread: libc::pid_t, flags: libc::c_int) -> Option<libc::c_int> {
    let mut status = 0;
    // SAFETY: the call writes one number, which lives until it returns.
    let seen = unsafe { libc::waitpid(thread, &raw mut status, libc::__WALL | flags) };
    (seen >= 0).then_some(status)
}

/// Moves the calling thread into new namespaces; a new PID namespace applies only to its future children.
pub(crate) fn unshare(flags: rustix::thread::UnshareFlags) -> io::Result<()> {
    // SAFETY: file descriptors and the working directory stay shared; nothing here relies on threads seeing one
    // another's namespaces.
    unsafe { rustix::thread::unshare_unsafe(flags) }.map_err(Into::into)
}

/// Makes disk flushes return success without flushing, in this process and every program that it executes.
pub(crate) fn skip_fsync() -> io::Result<()> {
    const LOAD: u16 = (libc::BPF_LD | libc::BPF_W | libc::BPF_ABS) as u16;
    const JUMP_IF_EQUAL: u16 = (libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K) as u16;
    const RETURN: u16 = (libc::BPF_RET | libc::BPF_K) as u16;

    let step = |code: u16, jt: u8, k: u32| libc::sock_filter { code, jt, jf: 0, k };
    let calls = [libc::SYS_fsync, libc::SYS_fdatasync, libc::SYS_syncfs];

    // The system call number is the first word of the filter's input.
    let mut filter = vec![step(LOAD, 0, 0)];
    for (index, call) in calls.iter().enumerate() {
        let jump_distance = u8::try_from(calls.len() - index).expect("three calls");
        let call = u32::try_from(*call).expect("call numbers are small");
        filter.push(step(JUMP_IF_EQUAL, jump_distance, call));
    }

    filter.push(step(RETURN, 0, libc::SECCOMP_RET_ALLOW));
    // An errno of zero makes the call succeed without doing anything.
    filter.push(step(RETURN, 0, libc::SECCOMP_RET_ERRNO));
    let program = libc::sock_fprog {
        len: u16::try_from(filter.len()).expect("a short filter"),
        filter: filter.as_mut_ptr(),
    };

    // SAFETY: the first call takes numbers only; the second one reads a filter that lives until it returns.
    unsafe {
        check(libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0))?;
        check(libc::prctl(
            libc::PR_SET_SECCOMP,
            libc::SECCOMP_MODE_FILTER,
            &raw const program,
        ))?;
    }
    Ok(())
}

/// This machine's wall clock.
pub(crate) fn now_ms() -> i64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Realtime);
    now.tv_sec * 1_000 + now.tv_nsec / 1_000_000
}
