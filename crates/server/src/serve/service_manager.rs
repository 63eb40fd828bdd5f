//! Tells systemd that the server is ready, for units with `Type=notify` (`sd_notify(3)`).
//!
//! The crate `sd-notify` does not support abstract sockets, which systemd may use in a container.

use std::{
    env,
    ffi::OsStr,
    io,
    os::unix::net::{SocketAddr, UnixDatagram},
};

/// Tells the service manager that the ports are open, if it requested that. A failure is only logged.
pub(crate) fn ready() {
    let Some(socket) = env::var_os("NOTIFY_SOCKET").filter(|socket| !socket.is_empty()) else {
        return;
    };
    let told = address(&socket)
        .and_then(|address| UnixDatagram::unbound()?.send_to_addr(b"READY=1\n", &address));
    if let Err(error) = told {
        log::warn!(
            target: "oarlock_server::service_manager",
            "cannot tell the service manager at {} that the ports answer: {error}; it may stop this process",
            socket.display()
        );
    }
}

/// A path or, after `@`, a name in Linux's abstract namespace.
fn address(socket: &OsStr) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    {
        use std::os::{linux::net::SocketAddrExt, unix::ffi::OsStrExt};
        if let Some(name) = socket.as_bytes().strip_prefix(b"@") {
            return SocketAddr::from_abstract_name(name);
        }
    }
    SocketAddr::from_pathname(socket)
}
