//! Finds the process that owns the other end of a loopback connection. A proxy needs this to cut the links of
//! one server.

use crate::process::process_tree;
use rustix::net::{self, AddressFamily, SocketFlags, SocketType};
use std::collections::BTreeMap;
use std::{fs, io};

/// Returns the inode of the loopback socket with these ports, from the kernel's socket diagnostics. Reading
/// `/proc/net/tcp` instead would be slow enough to act as a network fault.
pub(super) fn inode((local, remote): (u16, u16)) -> io::Result<u32> {
    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    let loopback = [127, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    // A `nlmsghdr` with NLM_F_REQUEST, and an `inet_diag_req_v2` for IPv4 and TCP in any state, without a
    // cookie.
    let header =
        [&72_u32.to_ne_bytes()[..], &SOCK_DIAG_BY_FAMILY.to_ne_bytes(), &1_u16.to_ne_bytes(), &[0; 8]]
            .concat();
    let id =
        [&local.to_be_bytes()[..], &remote.to_be_bytes(), &loopback, &loopback, &[0; 4], &[0xff; 8]].concat();
    let kernel = net::socket_with(
        AddressFamily::NETLINK,
        SocketType::DGRAM,
        SocketFlags::CLOEXEC,
        Some(net::netlink::SOCK_DIAG),
    )?;
    rustix::io::write(&kernel, &[&header[..], &[2, 6, 0, 0], &[0xff; 4], &id].concat())?;
    let mut reply = [0_u8; 512];
    rustix::io::read(&kernel, &mut reply)?;
    match reply[4..6] == SOCK_DIAG_BY_FAMILY.to_ne_bytes() {
        true => Ok(u32::from_ne_bytes([reply[84], reply[85], reply[86], reply[87]])),
        false => Err(io::Error::other("the kernel does not tell who owns a socket (CONFIG_INET_DIAG)")),
    }
}

/// Returns the server whose processes have the socket with this inode. `processes` maps the root of a process
/// tree to its server.
pub(super) fn owner(inode: u32, processes: &BTreeMap<u32, u16>) -> Option<u16> {
    let has_socket = |root: u32| process_tree(root).into_iter().any(|pid| is_open_in(pid, inode));
    processes.iter().find(|(root, _)| has_socket(**root)).map(|(_, server)| *server)
}

/// Returns whether process `pid` has the socket with this inode open.
fn is_open_in(pid: u32, inode: u32) -> bool {
    let socket = format!("socket:[{inode}]");
    let mut files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    files.any(|file| fs::read_link(file.path()).is_ok_and(|link| link.as_os_str() == socket.as_str()))
}
