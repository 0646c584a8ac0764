//! Uses Unix sockets and their messages. See `unix(7)`, `sendmmsg(2)` and `cmsg(3)`.
use libc::*;

use crate::calls::support::*;

cases![ends_of_a_pair, waits_on_a_pair, named_sockets, borders_of_messages, passed_descriptors];

/// The `sockaddr_un` of the file `s`.
const ADDRESS: [u8; 4] = [AF_UNIX as u8, 0, b's', 0];

fn part(bytes: &mut [u8]) -> iovec {
    iovec { iov_base: bytes.as_mut_ptr().cast(), iov_len: bytes.len() }
}

fn message(part: &mut iovec, control: &mut [i32]) -> msghdr {
    let mut header = blank!(msghdr);
    header.msg_iov = part;
    header.msg_iovlen = 1;
    header.msg_controllen = size_of_val(control) as _;
    header.msg_control = control.as_mut_ptr().cast();
    header
}

fn ends_of_a_pair() {
    let [near, far] = pair(SOCK_STREAM | SOCK_NONBLOCK);
    see!(take(near), put(far, "x"), put(far, "y"));
    show!(SYS_shutdown, far, SHUT_WR);
    see!(events(near), take(near), take(near), put(near, "z"), put(far, "x"));
    must!(SYS_close, far);
    see!(events(near), take(near), take(near), put(near, "x"));
    show!(SYS_socketpair, AF_INET, SOCK_STREAM, 0, &mut [0; 2]);
}

fn waits_on_a_pair() {
    let [near, far] = pair(SOCK_STREAM);
    for option in [SO_RCVTIMEO, SO_SNDTIMEO] {
        show!(SYS_setsockopt, near, SOL_SOCKET, option, &[0_i64, 20_000], 16);
    }
    see!(take(near));
    see!((0..10_000).map(|_| call!(SYS_write, near, &[0_u8; 1 << 16], 1 << 16)).find(|sent| *sent < 0));
    see!(put(far, "x"), events(near));
    let [near, far] = pair(SOCK_STREAM);
    see!(woken_by(|| must!(SYS_shutdown, near, SHUT_RD), || take(near)), put(far, "x"));
}

fn named_sockets() {
    let listener = show!(SYS_socket, AF_UNIX, SOCK_STREAM, 0);
    let client = show!(SYS_socket, AF_UNIX, SOCK_STREAM, 0);
    show!(SYS_connect, client, &ADDRESS, 4);
    show!(SYS_bind, listener, &ADDRESS, 4);
    show!(SYS_bind, client, &ADDRESS, 4);
    see!(status_of(c"s").st_mode);
    show!(SYS_open, c"s", O_RDONLY);
    show!(SYS_connect, client, &ADDRESS, 4);
    show!(SYS_listen, listener, 8);
    show!(SYS_connect, must!(SYS_socket, AF_UNIX, SOCK_DGRAM, 0), &ADDRESS, 4);
    show!(SYS_connect, client, &ADDRESS, 4);
    see!(put(client, "early"));
    let mut address = [0_u8; 8];
    let mut length = 8;
    show!(SYS_getpeername, client, &mut address, &mut length);
    see!(address, length);
    let server = show!(SYS_accept, listener, &mut address, &mut length);
    see!(length, take(server));
    let mut peer = [0; 3];
    show!(SYS_getsockopt, server, SOL_SOCKET, SO_PEERCRED, &mut peer, &mut 12);
    see!(peer == [must!(SYS_getpid), must!(SYS_geteuid), must!(SYS_getegid)]);
    must!(SYS_close, listener);
    show!(SYS_connect, must!(SYS_socket, AF_UNIX, SOCK_STREAM, 0), &ADDRESS, 4);
}

fn borders_of_messages() {
    for kind in [SOCK_DGRAM, SOCK_SEQPACKET] {
        let [near, far] = pair(kind);
        let mut bytes = [*b"abc", *b"def"];
        let mut parts = bytes.each_mut().map(|bytes| part(bytes));
        let mut messages = parts.each_mut().map(|part| mmsghdr { msg_hdr: message(part, &mut []), msg_len: 0 });
        show!(SYS_sendmmsg, near, &mut messages, 2, 0);
        see!(messages.map(|message| message.msg_len), take(far), put(near, "too long"));
        show!(SYS_recvmmsg, far, &mut messages, 2, 0, 0);
        see!(bytes, messages.map(|message| (message.msg_len, message.msg_hdr.msg_flags)));
        put(near, "x");
        show!(SYS_recvmmsg, far, &mut messages, 2, MSG_WAITFORONE, 0);
        must!(SYS_close, far);
        see!(events(near), put(near, "x"));
    }
}

fn passed_descriptors() {
    let [near, far] = pair(SOCK_STREAM);
    let send = |fd| {
        let mut rights = [20, 0, SOL_SOCKET, SCM_RIGHTS, fd, 0];
        call!(SYS_sendmsg, near, &message(&mut part(&mut [7]), &mut rights), 0)
    };
    let receive = |control: &mut [i32]| {
        let mut bytes = [0; 9];
        let mut part = part(&mut bytes);
        let mut header = message(&mut part, control);
        show!(SYS_recvmsg, far, &mut header, MSG_CMSG_CLOEXEC);
        see!(header.msg_flags & MSG_CTRUNC, header.msg_controllen);
    };
    see!(send(CLOSED), reap(child(|| see!(send(file(c"a", "abc"))))), put(near, "after"));
    let mut control = [0; 8];
    receive(&mut control);
    see!(control, take(control[4]), call!(SYS_fcntl, control[4], F_GETFD), take(far));
    // A descriptor sent with `SCM_RIGHTS` stays open while it is in transit. It is closed if the receiver's control
    // buffer has no room for it.
    let [reader, writer] = new_pipe(0);
    see!(send(writer), call!(SYS_close, writer), events(reader));
    receive(&mut []);
    see!(take(reader));
}
