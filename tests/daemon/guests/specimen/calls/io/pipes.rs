//! Uses anonymous and named pipes. See `pipe(7)` and `fifo(7)`.
use libc::*;

use crate::calls::support::*;

cases![ends_of_a_pipe, a_full_pipe, a_write_of_more_than_fits, a_pipe_without_readers, named_pipes];

fn ends_of_a_pipe() {
    let mut ends = [0; 2];
    show!(SYS_pipe2, &mut ends, 1);
    show!(SYS_pipe, UNMAPPED);
    show!(SYS_pipe, &mut ends);
    let [reader, writer] = ends;
    see!(ends, events(reader), events(writer), put(reader, "x"), take(writer), content(reader));
    show!(SYS_lseek, reader, 0, SEEK_SET);
    show!(SYS_read, reader, &mut 0, 0);
    let copy = must!(SYS_dup, writer);
    put(writer, "abc");
    must!(SYS_close, writer);
    see!(events(reader));
    must!(SYS_close, copy);
    see!(events(reader), take(reader), take(reader), events(reader));
}

fn a_full_pipe() {
    let [reader, writer] = new_pipe(O_NONBLOCK);
    show!(SYS_fcntl, writer, F_SETPIPE_SZ, 1);
    show!(SYS_fcntl, reader, F_GETPIPE_SZ);
    show!(SYS_write, writer, &[0_u8; 5000], 5000);
    see!(events(writer), put(writer, "x"));
    show!(SYS_read, reader, &mut [0_u8; 5000], 5000);
    // A write of up to `PIPE_BUF` bytes is atomic, so writing two bytes fails if only one fits.
    show!(SYS_write, writer, &[0_u8; 4095], 4095);
    see!(put(writer, "xy"));
}

fn a_write_of_more_than_fits() {
    let [reader, writer] = new_pipe(0);
    let drain = || {
        let mut left = 300_000;
        while left > 0 {
            left -= must!(SYS_read, reader, &mut [0_u8; 30_000], 30_000);
        }
    };
    woken_by(drain, || show!(SYS_write, writer, &vec![7_u8; 300_000][..], 300_000));
    see!(woken_by(|| must!(SYS_close, writer), || take(reader)));
}

fn a_pipe_without_readers() {
    let [reader, writer] = new_pipe(0);
    must!(SYS_close, reader);
    see!(events(writer), put(writer, "x"));
    set_action(SIGPIPE, SIG_DFL, 0);
    see!(reap(child(|| _ = put(writer, "x"))));
    count_signal(SIGPIPE, 0);
    mask(SIG_BLOCK, SIGPIPE);
    see!(put(writer, "x"), pending(), await_signal(SIGPIPE)[2]);
    mask(SIG_UNBLOCK, SIGPIPE);
    see!(handled(), put(writer, "x"), handled());
}

fn named_pipes() {
    show!(SYS_mknod, c"a", S_IFIFO | 0o666, 0);
    show!(SYS_mknodat, AT_FDCWD, c"a", S_IFIFO, 0);
    see!(status_of(c"a").st_mode);
    show!(SYS_open, c"a", O_WRONLY | O_NONBLOCK);
    let reader = show!(SYS_open, c"a", O_NONBLOCK);
    see!(events(reader), take(reader));
    must!(SYS_close, reader);
    let pid = child(|| _ = put(must!(SYS_open, c"a", O_WRONLY), "abc"));
    let reader = show!(SYS_open, c"a", O_RDONLY);
    see!(take(reader), take(reader), reap(pid));
}
