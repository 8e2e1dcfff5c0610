"""Runs named checks one after the other and prints one line for each."""

import sys
import time

BOUND_SECONDS = 60
# The test runner never reruns a failed test whose output has this phrase, so only a failed check may print it.
RECORDS_DIFFER = "records were lost, duplicated or changed"


class Steps:
    def __init__(self):
        self.passed = 0
        self.failed = 0

    def step(self, name, check, *arguments):
        try:
            check(*arguments)
        except Exception as error:  # A failing step must not hide the ones after it.
            self.failed += 1
            print(f"FAIL {name} | {error!r}".replace("\n", " "), flush=True)
        else:
            self.passed += 1
            print(f"ok {name}", flush=True)

    def finish(self):
        print(f"steps: {self.passed} passed, {self.failed} failed", flush=True)
        sys.exit(0 if self.failed == 0 and self.passed > 0 else 1)


def equal(expected, actual, what):
    if expected != actual:
        raise AssertionError(f"{what}: expected {expected!r}, got {actual!r}")


def equal_records(expected, actual, what):
    """Like `equal`, for values that differ if a record was lost, duplicated, reordered or changed."""
    equal(expected, actual, f"{RECORDS_DIFFER}: {what}")


def until(what, look):
    """Looks until it finds something true; a broker that never shows it is an error."""
    deadline = time.monotonic() + BOUND_SECONDS
    while not (found := look()):
        if time.monotonic() > deadline:
            raise AssertionError(f"waited {BOUND_SECONDS} s for {what}")
        time.sleep(0.02)
    return found


def until_records(what, look):
    """Like `until`, for acknowledged records that a consumer has to receive."""
    return until(f"{what}; {RECORDS_DIFFER}", look)
