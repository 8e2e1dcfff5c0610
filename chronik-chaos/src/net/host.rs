//! One host: a network namespace with one device to the switch, entered by threads.

use std::fs::File;
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::thread;

use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space};

use crate::sys;

const DEVICE: &str = "chaos0";
const MASK: Ipv4Addr = Ipv4Addr::new(255, 255, 255, 0);

/// The address of a host inside a run; no packet with it leaves the namespaces.
pub(crate) fn address_of(host: u32) -> Ipv4Addr {
    let last = u8::try_from(host).expect("a run has few hosts");
    Ipv4Addr::new(10, 77, 0, if host == 0 { 200 } else { last })
}

/// A namespace of its own; it exists as long as this handle or a process in it.
#[derive(Debug)]
pub(crate) struct Host {
    namespace: File,
    pub(crate) device: File,
}

impl Host {
    pub(crate) fn build(number: u32) -> io::Result<Host> {
        // Namespaces are per thread, so a short-lived thread creates this one.
        let builder = thread::spawn(move || -> io::Result<Host> {
            unshare_network()?;
            sys::configure_interface("lo", None)?;
            let device = sys::open_tun(DEVICE)?;
            sys::configure_interface(DEVICE, Some((address_of(number), MASK)))?;
            let namespace = File::open("/proc/thread-self/ns/net")?;
            Ok(Host { namespace, device })
        });
        builder.join().expect("building a host does not panic")
    }

    /// Runs a closure on a thread inside this host; processes that it starts stay there.
    pub(crate) fn enter<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        thread::scope(|scope| {
            let inside = scope.spawn(|| {
                self.join().expect("this program created the namespace");
                work()
            });
            inside
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    /// Permanently moves the calling thread into this host.
    pub(crate) fn join(&self) -> io::Result<()> {
        move_into_link_name_space(self.namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
        Ok(())
    }
}

fn unshare_network() -> io::Result<()> {
    crate::sys::unshare(UnshareFlags::NEWNET)
}
