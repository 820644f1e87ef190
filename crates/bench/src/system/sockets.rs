//! Finds the process at the other end of a TCP connection on this machine.
//!
//! The kernel is asked for one socket, as sock_diag(7) describes. Reading `/proc/net/tcp` takes
//! milliseconds, which would occupy the processors while refused nodes keep connecting.

use std::fs;
use std::io::{self, ErrorKind, Read};
use std::net::{IpAddr, SocketAddr};

use socket2::{Socket, Type};

const AF_NETLINK: i32 = 16;
const NETLINK_SOCK_DIAG: i32 = 4;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const AF_INET: u8 = 2;
const IPPROTO_TCP: u8 = 6;
/// An `nlmsghdr` and an `inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 72;
/// An `nlmsghdr` and an `inet_diag_msg`, which ends with the inode.
const ANSWER_BYTES: usize = 88;

/// The inode of the socket with these ends, or `None` if it is closed. IPv4 only.
pub fn inode(local: SocketAddr, remote: SocketAddr) -> io::Result<Option<u32>> {
    let mut kernel = Socket::new(AF_NETLINK.into(), Type::DGRAM, Some(NETLINK_SOCK_DIAG.into()))?;
    kernel.send(&request(local, remote)?)?;
    let mut answer = [0; ANSWER_BYTES];
    let is_found =
        kernel.read(&mut answer)? == ANSWER_BYTES && answer[4..6] == SOCK_DIAG_BY_FAMILY.to_ne_bytes();
    let inode = answer.last_chunk().copied().map(u32::from_ne_bytes);
    Ok(inode.filter(|inode| is_found && *inode != 0))
}

fn request(local: SocketAddr, remote: SocketAddr) -> io::Result<Vec<u8>> {
    let mut request = Vec::from(REQUEST_BYTES.to_ne_bytes());
    request.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    request.extend(NLM_F_REQUEST.to_ne_bytes());
    // The sequence number and the sender.
    request.extend([0; 8]);
    request.extend([AF_INET, IPPROTO_TCP, 0, 0]);
    // Any state.
    request.extend([0xff; 4]);
    request.extend(local.port().to_be_bytes());
    request.extend(remote.port().to_be_bytes());
    for end in [local, remote] {
        let IpAddr::V4(host) = end.ip() else {
            return Err(ErrorKind::Unsupported.into());
        };
        request.extend(host.octets());
        request.extend([0; 12]);
    }
    // Any interface, and any cookie.
    request.extend([0; 4]);
    request.extend([0xff; 8]);
    Ok(request)
}

/// Whether the process has the socket with this inode.
pub fn is_open_in(pid: u32, inode: u32) -> bool {
    let socket = format!("socket:[{inode}]");
    let open = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten();
    let mut links = open
        .flatten()
        .filter_map(|entry| fs::read_link(entry.path()).ok());
    links.any(|link| link.as_os_str() == socket.as_str())
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn connections_belong_to_a_process() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let remote = listener.local_addr().unwrap();
        let stream = TcpStream::connect(remote).unwrap();
        let local = stream.local_addr().unwrap();
        let socket = inode(local, remote).unwrap().unwrap();
        assert!(is_open_in(std::process::id(), socket));
        assert!(!is_open_in(std::os::unix::process::parent_id(), socket));
        assert_eq!(inode(local, local).unwrap(), None);
    }
}
