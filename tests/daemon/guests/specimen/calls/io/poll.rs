//! Waits for several descriptors. See `poll(2)`, `select(2)` and `epoll(7)`.
use libc::*;

use crate::calls::support::*;

cases![
    polling,
    selecting,
    levels_and_edges,
    a_partial_read_is_no_edge,
    nested_epolls,
    ready_descriptors_take_turns,
    masks_during_a_wait
];

const NO_EVENT: epoll_event = epoll_event { events: 0, u64: 0 };

pub fn control(epoll: i32, operation: i32, fd: i32, events: i32) -> i64 {
    call!(SYS_epoll_ctl, epoll, operation, fd, &epoll_event { events: events as u32, u64: fd as u64 })
}

/// Returns up to `limit` descriptors that are ready now, each with its events.
pub fn ready(epoll: i32, limit: usize) -> Vec<(u64, u32)> {
    let mut events = vec![NO_EVENT; limit];
    let count = must!(SYS_epoll_wait, epoll, &mut events[..], limit, 0);
    events[..count as usize].iter().map(|event| (event.u64, event.events)).collect()
}

fn polling() {
    let [reader, writer] = new_pipe(0);
    let mut entries =
        [reader, writer, CLOSED, -1, file(c"a", "")].map(|fd| pollfd { fd, events: ALL_EVENTS, revents: 1 });
    show!(SYS_poll, &mut entries, 5, -1);
    see!(entries.map(|entry| entry.revents));
    let mut time = BRIEF;
    show!(SYS_ppoll, &mut entries, 1, &mut time, 0, 8);
    see!(time);
    show!(SYS_ppoll, 0, 0, &mut [0_i64, -1], 0, 8);
    show!(SYS_poll, 0, 0, 1);
    see!(woken_by(|| put(writer, "x"), || await_events(reader, POLLIN)));
}

fn selecting() {
    let [near, far] = pair(SOCK_STREAM);
    let mut sets = [1_u64 << near | 1 << far; 3];
    let mut time = [0_i64, 20_000];
    put(near, "x");
    show!(SYS_select, 64, &mut sets[0], &mut sets[1], &mut sets[2], 0);
    see!(sets, take(far));
    show!(SYS_select, 64, &mut sets[0], 0, 0, &mut time);
    see!(sets[0], time);
    show!(SYS_select, 64, &mut (1_u64 << CLOSED), 0, 0, &mut time);
    show!(SYS_select, -1, 0, 0, 0, &mut time);
    woken_by(|| put(near, "x"), || show!(SYS_pselect6, 64, &mut (1_u64 << far)));
}

fn levels_and_edges() {
    for mode in [0, EPOLLET, EPOLLONESHOT] {
        let epoll = must!(SYS_epoll_create1, 0);
        let fd = must!(SYS_eventfd2, 0, EFD_NONBLOCK);
        let add = || control(epoll, EPOLL_CTL_ADD, fd, EPOLLIN | mode);
        see!(mode, add(), add(), ready(epoll, 4));
        must!(SYS_write, fd, &2_u64, 8);
        see!(ready(epoll, 4), ready(epoll, 4));
        must!(SYS_write, fd, &3_u64, 8);
        see!(ready(epoll, 4), control(epoll, EPOLL_CTL_MOD, fd, EPOLLIN | mode), ready(epoll, 4));
        see!(counter(fd), counter(fd));
        must!(SYS_write, fd, &1_u64, 8);
        must!(SYS_close, fd);
        see!(ready(epoll, 4));
    }
}

fn a_partial_read_is_no_edge() {
    for [reader, writer] in [new_pipe(0), pair(SOCK_STREAM)] {
        let epoll = must!(SYS_epoll_create1, 0);
        control(epoll, EPOLL_CTL_ADD, reader, EPOLLIN | EPOLLRDHUP | EPOLLET);
        see!(put(writer, "ab"), ready(epoll, 4));
        see!(call!(SYS_read, reader, &mut 0, 1), ready(epoll, 4));
        see!(call!(SYS_close, writer), ready(epoll, 4), ready(epoll, 4));
    }
}

fn nested_epolls() {
    let outer = show!(SYS_epoll_create, 1);
    let inner = show!(SYS_epoll_create1, EPOLL_CLOEXEC);
    let [reader, writer] = new_pipe(0);
    let add = |epoll, fd| control(epoll, EPOLL_CTL_ADD, fd, EPOLLIN);
    see!(add(outer, inner), add(inner, reader), ready(outer, 4));
    woken_by(|| put(writer, "x"), || show!(SYS_epoll_wait, outer, &mut [NO_EVENT], 1, -1));
    see!(ready(outer, 4), events(inner));
    see!(add(inner, outer), add(outer, outer), add(outer, file(c"a", "")), add(outer, CLOSED), add(reader, writer));
    see!(control(outer, EPOLL_CTL_DEL, reader, 0), control(outer, EPOLL_CTL_MOD, reader, 0));
    show!(SYS_epoll_create, 0);
    show!(SYS_epoll_create1, 1);
    show!(SYS_epoll_wait, outer, &mut [NO_EVENT], 0, 0);
}

fn ready_descriptors_take_turns() {
    let epoll = must!(SYS_epoll_create1, 0);
    let fds = [1, 1].map(|count| must!(SYS_eventfd, count));
    see!(fds.map(|fd| control(epoll, EPOLL_CTL_ADD, fd, EPOLLIN)));
    see!(ready(epoll, 1) != ready(epoll, 1));
    // A closed descriptor stays in epoll's interest list as long as a duplicate of it is open.
    must!(SYS_dup, fds[0]);
    see!(fds.map(|fd| call!(SYS_close, fd)), ready(epoll, 4));
}

fn masks_during_a_wait() {
    let epoll = must!(SYS_epoll_create1, 0);
    let none = &0_u64;
    let raise = || call!(SYS_kill, must!(SYS_getpid), SIGUSR1);
    count_signal(SIGUSR1, SA_RESTART);
    mask(SIG_BLOCK, SIGUSR1);
    see!(raise(), call!(SYS_ppoll, 0, 0, 0, none, 8), handled());
    see!(raise(), call!(SYS_pselect6, 0, 0, 0, 0, 0, &[none.word(), 8]), handled());
    see!(raise(), call!(SYS_epoll_pwait, epoll, &mut [NO_EVENT], 1, -1, none, 8), handled());
    see!(raise(), call!(SYS_epoll_pwait2, epoll, &mut [NO_EVENT], 1, 0, none, 8), handled());
    see!(raise(), call!(SYS_epoll_pwait2, epoll, &mut [NO_EVENT], 1, &BRIEF, 0, 8), handled());
}
