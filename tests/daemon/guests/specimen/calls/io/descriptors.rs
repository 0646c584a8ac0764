//! Opens, copies and closes descriptors. See `open(2)`, `fcntl(2)`, `eventfd(2)` and `inotify(7)`.
use libc::*;

use crate::calls::support::*;

cases![opening, copies_of_descriptors, controls, event_counters, files_in_memory, devices, watched_files];

fn opening() {
    show!(SYS_open, c"a", O_RDONLY);
    show!(SYS_open, c"", O_RDONLY);
    show!(SYS_open, UNMAPPED, O_RDONLY);
    let fd = show!(SYS_creat, c"a", 0o666);
    see!(put(fd, "abc"), take(fd));
    show!(SYS_open, c"a", O_CREAT | O_EXCL, 0o600);
    show!(SYS_open, c"a", O_DIRECTORY);
    show!(SYS_open, c"a/", O_RDONLY);
    show!(SYS_open, c"new/", O_CREAT, 0o600);
    show!(SYS_open, c".", O_WRONLY);
    show!(SYS_openat, fd, c"a", O_RDONLY);
    show!(SYS_openat, CLOSED, c"a", O_RDONLY);
    let folder = show!(SYS_open, c".", O_DIRECTORY);
    let reader = show!(SYS_openat, folder, c"a", O_RDONLY);
    let path = show!(SYS_open, c"a", O_PATH);
    see!(take(folder), put(reader, "x"), take(reader), take(path));
    show!(SYS_open, c"a", O_WRONLY | O_TRUNC);
    see!(content(reader));
    let nameless = show!(SYS_open, c".", O_TMPFILE | O_RDWR, 0o600);
    see!(put(nameless, "x"), content(nameless));
}

fn copies_of_descriptors() {
    let fd = file(c"a", "abc");
    let copy = show!(SYS_dup, fd);
    see!(take(fd), take(copy));
    show!(SYS_dup, CLOSED);
    show!(SYS_dup2, fd, fd);
    show!(SYS_dup2, fd, -1);
    show!(SYS_dup2, CLOSED, copy);
    show!(SYS_dup3, fd, fd, 0);
    show!(SYS_dup3, fd, 9, O_APPEND);
    show!(SYS_dup3, fd, 9, O_CLOEXEC);
    show!(SYS_fcntl, 9, F_GETFD);
    show!(SYS_dup2, fd, 9);
    show!(SYS_fcntl, 9, F_GETFD);
    show!(SYS_fcntl, fd, F_DUPFD_CLOEXEC, 9);
    show!(SYS_fcntl, fd, F_SETFL, O_APPEND | O_NONBLOCK);
    show!(SYS_fcntl, copy, F_GETFL);
    show!(SYS_close, copy);
    show!(SYS_close, copy);
    show!(SYS_close_range, 9, 8, 0);
    show!(SYS_close_range, 9, 9, CLOSE_RANGE_CLOEXEC);
    show!(SYS_fcntl, 9, F_GETFD);
    show!(SYS_close_range, 9, 20, 0);
    show!(SYS_fcntl, 10, F_GETFD);
}

fn controls() {
    let [reader, writer] = new_pipe(0);
    let mut count = 0;
    show!(SYS_ioctl, reader, FIONBIO, &1);
    see!(take(reader), put(writer, "abc"));
    show!(SYS_fcntl, reader, F_GETFL);
    for fd in [reader, file(c"a", "abcde")] {
        show!(SYS_ioctl, fd, FIONREAD, &mut count);
        see!(count);
        show!(SYS_ioctl, fd, TCGETS, &mut [0_u8; 64]);
        show!(SYS_ioctl, fd, FIOCLEX);
        show!(SYS_fcntl, fd, F_GETFD);
    }
}

fn event_counters() {
    let fd = show!(SYS_eventfd, 2);
    show!(SYS_write, fd, &3_u64, 8);
    see!(events(fd), counter(fd), events(fd));
    show!(SYS_write, fd, &u64::MAX, 8);
    show!(SYS_read, fd, &mut 0, 4);
    see!(woken_by(|| must!(SYS_write, fd, &7_u64, 8), || counter(fd)));
    let fd = show!(SYS_eventfd2, 2, EFD_SEMAPHORE | EFD_NONBLOCK);
    see!(counter(fd), counter(fd), counter(fd));
    show!(SYS_write, fd, &(u64::MAX - 1), 8);
    show!(SYS_write, fd, &1_u64, 8);
    see!(events(fd));
    show!(SYS_eventfd2, 0, 2);
}

fn files_in_memory() {
    let fd = show!(SYS_memfd_create, c"name", MFD_CLOEXEC);
    see!(put(fd, "abc"), content(fd));
    show!(SYS_fcntl, fd, F_GETFD);
    show!(SYS_memfd_create, c"name", 0x100);
}

fn devices() {
    for name in [c"/dev/null", c"/dev/zero", c"/dev/full"] {
        let fd = must!(SYS_open, name, O_RDWR);
        see!(put(fd, "abc"), text(|buffer| call!(SYS_read, fd, buffer, 2)));
    }
    let random = must!(SYS_open, c"/dev/urandom", O_RDONLY);
    show!(SYS_read, random, &mut vec![0_u8; 1 << 20][..], 1 << 20);
}

fn watched_files() {
    must!(SYS_close, show!(SYS_inotify_init));
    show!(SYS_inotify_init1, 1);
    let fd = show!(SYS_inotify_init1, IN_NONBLOCK);
    show!(SYS_inotify_add_watch, fd, c"missing", IN_MODIFY);
    let watch = show!(SYS_inotify_add_watch, fd, c".", IN_CREATE | IN_MODIFY | IN_CLOSE_WRITE | IN_MOVE | IN_DELETE);
    see!(take(fd));
    must!(SYS_close, file(c"a", "abc"));
    must!(SYS_rename, c"a", c"b");
    must!(SYS_unlink, c"b");
    must!(SYS_mkdir, c"c", 0o700);
    show!(SYS_inotify_rm_watch, fd, watch);
    show!(SYS_inotify_rm_watch, fd, watch);
    show!(SYS_read, fd, &mut 0, 4);
    // This buffer holds exactly one `inotify_event` with a short name, so each read returns one event.
    let mut event = [0_u32; 8];
    while show!(SYS_read, fd, &mut event, 32) > 0 {
        let [watch, kind, cookie, length, name, ..] = event;
        see!((watch, kind, cookie != 0, length, name));
    }
}
