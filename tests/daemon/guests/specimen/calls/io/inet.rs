//! Uses TCP and UDP on loopback. See `socket(7)`, `ip(7)`, `tcp(7)` and `udp(7)`.
use std::thread;

use libc::*;

use super::poll::{control, ready};
use crate::calls::support::*;

cases![
    binding,
    a_socket_without_a_peer,
    connecting,
    nothing_listens,
    inherited_timeouts,
    a_long_stream,
    a_full_socket_stays_full_when_bytes_arrive,
    a_write_to_a_closed_peer,
    resets,
    waiting_connections_are_one_edge,
    a_shutdown_wakes_its_own_end,
    a_read_outlives_its_descriptor,
    datagrams
];

/// A `sockaddr_in`, which has the port in bytes 2 and 3.
type Address = [u8; 16];

fn loopback(host: u8) -> Address {
    [AF_INET as u8, 0, 0, 0, 127, 0, 0, host, 0, 0, 0, 0, 0, 0, 0, 0]
}

fn name(call: i64, fd: i32) -> Address {
    let mut address = [0_u8; 16];
    must!(call, fd, &mut address, &mut 16);
    address
}

fn new(kind: i32) -> i32 {
    must!(SYS_socket, AF_INET, kind, 0)
}

fn bound(kind: i32) -> i32 {
    let fd = new(kind);
    must!(SYS_bind, fd, &loopback(1), 16);
    fd
}

fn listening() -> i32 {
    let fd = bound(SOCK_STREAM);
    must!(SYS_listen, fd, 8);
    fd
}

fn dial(fd: i32, target: i32) -> i64 {
    call!(SYS_connect, fd, &name(SYS_getsockname, target), 16)
}

fn client_of(listener: i32) -> i32 {
    let fd = new(SOCK_STREAM);
    succeeded(dial(fd, listener));
    fd
}

fn connection() -> [i32; 2] {
    let listener = listening();
    [client_of(listener), must!(SYS_accept, listener)]
}

fn option(fd: i32, level: i32, name: i32) -> i32 {
    let mut value = 0;
    must!(SYS_getsockopt, fd, level, name, &mut value, &mut 4);
    value
}

/// Waits until the connection has ended, and returns the socket's poll events. The `setsockopt` call is only a barrier:
/// it blocks until the kernel has finished processing the packet that ended the connection.
fn await_end(fd: i32) -> i16 {
    await_events(fd, 0);
    must!(SYS_setsockopt, fd, SOL_TCP, TCP_NODELAY, &1, 4);
    events(fd)
}

fn binding() {
    for first in [bound(SOCK_STREAM), listening(), bound(SOCK_DGRAM)] {
        let second = new(option(first, SOL_SOCKET, SO_TYPE));
        let mut address = name(SYS_getsockname, first);
        show!(SYS_bind, first, &loopback(1), 16);
        show!(SYS_bind, second, &address, 4);
        show!(SYS_bind, second, &address, 16);
        must!(SYS_setsockopt, second, SOL_SOCKET, SO_REUSEADDR, &1, 4);
        show!(SYS_bind, second, &address, 16);
        // The same port is still free on another loopback address.
        address[7] = 213;
        show!(SYS_bind, second, &address, 16);
        see!(name(SYS_getsockname, second) == address);
    }
}

fn a_socket_without_a_peer() {
    let fd = new(SOCK_STREAM);
    see!(events(fd), take(fd), put(fd, "x"), name(SYS_getsockname, fd));
    show!(SYS_getpeername, fd, &mut loopback(1), &mut 16);
    show!(SYS_accept, fd);
    show!(SYS_shutdown, fd, SHUT_WR);
    show!(SYS_listen, file(c"a", ""), 1);
    show!(SYS_listen, new(SOCK_DGRAM), 1);
    show!(SYS_socket, AF_INET, SOCK_STREAM, IPPROTO_UDP);
}

fn connecting() {
    let listener = listening();
    let client = new(SOCK_STREAM | SOCK_NONBLOCK);
    let mut peer = [0_u8; 16];
    must!(SYS_fcntl, listener, F_SETFL, O_NONBLOCK);
    show!(SYS_accept, listener);
    see!(dial(client, listener), await_events(client, POLLOUT), dial(client, listener), dial(client, listener));
    see!(await_events(listener, ALL_EVENTS));
    show!(SYS_accept4, listener, 0, 0, 1);
    let server = show!(SYS_accept4, listener, &mut peer, &mut 16, SOCK_CLOEXEC);
    show!(SYS_fcntl, server, F_GETFL);
    show!(SYS_fcntl, server, F_GETFD);
    let address = name(SYS_getsockname, listener);
    see!(peer == name(SYS_getsockname, client));
    see!(name(SYS_getpeername, client) == address, name(SYS_getsockname, server) == address);
    show!(SYS_setsockopt, client, SOL_TCP, TCP_NODELAY, &7, 4);
    show!(SYS_setsockopt, client, SOL_TCP, TCP_NODELAY, &1, 1);
    see!([client, server].map(|fd| option(fd, SOL_TCP, TCP_NODELAY)));
    see!([SO_ERROR, SO_DOMAIN, SO_PROTOCOL, SO_ACCEPTCONN].map(|name| option(client, SOL_SOCKET, name)));
    see!(option(listener, SOL_SOCKET, SO_ACCEPTCONN));
    show!(SYS_setsockopt, client, SOL_SOCKET, SO_RCVBUF, &8192, 4);
    see!(option(client, SOL_SOCKET, SO_RCVBUF));
}

fn nothing_listens() {
    // Get a port without a listener. The accepted socket stays open after the listener is closed, which keeps other
    // programs from taking the port.
    let listener = listening();
    client_of(listener);
    let server = must!(SYS_accept, listener);
    must!(SYS_close, listener);
    for target in [server, bound(SOCK_STREAM)] {
        let fd = new(SOCK_STREAM | SOCK_NONBLOCK);
        see!(dial(new(SOCK_STREAM), target), dial(fd, target), await_end(fd));
        see!(option(fd, SOL_SOCKET, SO_ERROR), option(fd, SOL_SOCKET, SO_ERROR));
    }
}

fn inherited_timeouts() {
    let listener = listening();
    show!(SYS_setsockopt, listener, SOL_SOCKET, SO_RCVTIMEO, &[0_i64, 1_000_000], 16);
    show!(SYS_setsockopt, listener, SOL_SOCKET, SO_RCVTIMEO, &[0_i64, 20_000], 16);
    show!(SYS_accept, listener);
    let client = client_of(listener);
    await_events(listener, POLLIN);
    let server = must!(SYS_accept, listener);
    see!(take(server));
    must!(SYS_setsockopt, server, SOL_SOCKET, SO_RCVTIMEO, &[0_i64, 0], 16);
    see!(woken_by(|| put(client, "x"), || take(server)));
}

fn a_long_stream() {
    let [client, server] = connection();
    show!(SYS_writev, client, &[["ab".word(), 2], ["c".word(), 1]], 2);
    see!(text(|buffer| call!(SYS_recvfrom, server, buffer, 9, MSG_PEEK)), take(server));
    let sent = (0..250).collect::<Vec<u8>>().repeat(8_000);
    let mut received = vec![0_u8; sent.len() + 1];
    let send = || {
        show!(SYS_write, client, &sent[..], sent.len());
        must!(SYS_shutdown, client, SHUT_WR);
    };
    let length = woken_by(send, || must!(SYS_recvfrom, server, &mut received[..], sent.len() + 1, MSG_WAITALL));
    see!(received[..length as usize] == sent, events(server), put(client, "x"), put(server, "y"), take(client));
    let fill =
        |flags: i32| (0..10_000).map(|_| call!(SYS_sendto, server, &sent[..], 1 << 16, flags)).find(|sent| *sent < 0);
    see!(fill(MSG_DONTWAIT));
    must!(SYS_close, client);
    see!(fill(0).is_some());
}

fn a_full_socket_stays_full_when_bytes_arrive() {
    let listener = listening();
    must!(SYS_setsockopt, listener, SOL_SOCKET, SO_RCVBUF, &4096, 4);
    let client = client_of(listener);
    let server = must!(SYS_accept, listener);
    // Fill the client's send buffer. The server's receive buffer is much smaller, so late ACKs cannot free enough space
    // to make the client writable again.
    must!(SYS_setsockopt, client, SOL_SOCKET, SO_SNDBUF, &100_000, 4);
    while call!(SYS_sendto, client, &[0_u8; PAGE], PAGE, MSG_DONTWAIT) > 0 {}
    see!(put(server, "x"), await_events(client, POLLIN), events(client));
}

fn a_write_to_a_closed_peer() {
    let [client, server] = connection();
    count_signal(SIGPIPE, 0);
    must!(SYS_close, server);
    see!(take(client), events(client), put(client, "x"), await_end(client), handled());
    see!(put(client, "x"), handled(), events(client));
    show!(SYS_sendto, client, "x", 1, MSG_NOSIGNAL);
    see!(handled(), take(client));
}

fn resets() {
    let [client, server] = connection();
    put(client, "unread");
    await_events(server, POLLIN);
    must!(SYS_close, server);
    see!(await_end(client), take(client), take(client), put(client, "x"));
    let [client, server] = connection();
    must!(SYS_setsockopt, server, SOL_SOCKET, SO_LINGER, &[1, 0], 8);
    must!(SYS_close, server);
    see!(await_end(client), put(client, "x"), put(client, "x"));
    show!(SYS_getpeername, client, &mut loopback(1), &mut 16);
    let listener = listening();
    let client = client_of(listener);
    await_events(listener, POLLIN);
    must!(SYS_close, listener);
    see!(take(client));
}

fn waiting_connections_are_one_edge() {
    let listener = listening();
    let epoll = must!(SYS_epoll_create1, 0);
    for _ in 0..3 {
        // Send a byte and wait for its ACK, which proves that the connection is in the listener's accept queue.
        let client = client_of(listener);
        let mut unacknowledged = put(client, "x") as i32;
        until(|| must!(SYS_ioctl, client, TIOCOUTQ, &mut unacknowledged) == 0 && unacknowledged == 0);
    }
    control(epoll, EPOLL_CTL_ADD, listener, EPOLLIN | EPOLLET);
    see!(ready(epoll, 4), call!(SYS_accept, listener), ready(epoll, 4), events(listener));
    client_of(listener);
    see!(await_events(epoll, POLLIN), ready(epoll, 4));
}

fn a_shutdown_wakes_its_own_end() {
    let [client, _] = connection();
    let listener = listening();
    show!(SYS_shutdown, client, 3);
    see!(woken_by(|| must!(SYS_shutdown, client, SHUT_RD), || take(client)));
    woken_by(|| must!(SYS_shutdown, listener, SHUT_RDWR), || show!(SYS_accept, listener));
}

fn a_read_outlives_its_descriptor() {
    let listener = listening();
    let clients = [(); 3].map(|()| thread::spawn(move || client_of(listener))).map(|thread| thread.join().unwrap());
    let server = must!(SYS_accept, listener);
    see!(clients.map(|client| put(client, "a")), await_events(server, POLLIN));
    let close = || {
        // Wait until the reading thread has consumed the first byte, which proves that it is inside `recvfrom`.
        until(|| events(server) & POLLIN == 0);
        must!(SYS_close, server);
        clients.map(|client| put(client, "bc"))
    };
    woken_by(close, || see!(text(|buffer| call!(SYS_recvfrom, server, buffer, 3, MSG_WAITALL))));
}

fn datagrams() {
    let near = bound(SOCK_DGRAM);
    let far = bound(SOCK_DGRAM);
    let mut sender = [0_u8; 16];
    see!(events(near), put(near, "x"));
    show!(SYS_sendto, near, "abcdef", 6, 0, &name(SYS_getsockname, far), 16);
    show!(SYS_recvfrom, far, &mut 0, 2, MSG_PEEK | MSG_TRUNC);
    show!(SYS_recvfrom, far, &mut 0, 2, 0, &mut sender, &mut 16);
    see!(sender == name(SYS_getsockname, near));
    show!(SYS_recvfrom, far, &mut 0, 2, MSG_DONTWAIT);
    see!(dial(near, far), put(near, ""), take(far), put(near, &"x".repeat(65_508)));
    // Connect `far` to a third socket. It keeps its port, but now refuses datagrams from `near`.
    see!(dial(far, bound(SOCK_DGRAM)), put(near, "x"), await_events(near, POLLIN), take(near), events(near));
}
