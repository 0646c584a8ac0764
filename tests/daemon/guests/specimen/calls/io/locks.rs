//! Locks files. See `flock(2)` and `fcntl(2)`.
use std::thread;

use libc::*;

use crate::calls::support::*;

cases![locks_on_whole_files, locks_of_processes, locks_of_open_files];

fn range(kind: i32, start: i64, length: i64) -> flock {
    flock { l_type: kind as i16, l_whence: SEEK_SET as i16, l_start: start, l_len: length, l_pid: 0 }
}

fn locks_on_whole_files() {
    let first = file(c"a", "");
    let second = file(c"a", "");
    show!(SYS_flock, first, 0);
    show!(SYS_flock, first, LOCK_SH);
    show!(SYS_flock, second, LOCK_SH);
    show!(SYS_flock, second, LOCK_EX | LOCK_NB);
    woken_by(|| must!(SYS_flock, first, LOCK_UN), || show!(SYS_flock, second, LOCK_EX));
    let copy = must!(SYS_dup, second);
    must!(SYS_close, second);
    show!(SYS_flock, first, LOCK_SH | LOCK_NB);
    woken_by(|| must!(SYS_close, copy), || show!(SYS_flock, first, LOCK_EX));
}

fn locks_of_processes() {
    let fd = file(c"a", "");
    let [reader, writer] = new_pipe(0);
    show!(SYS_fcntl, fd, F_SETLK, &range(F_WRLCK, 0, 10));
    show!(SYS_fcntl, fd, F_SETLK, &range(F_UNLCK, 4, 2));
    let pid = child(|| {
        let mut lock = range(F_RDLCK, 5, 0);
        show!(SYS_fcntl, fd, F_GETLK, &mut lock);
        see!(lock.l_type, lock.l_start, lock.l_len, lock.l_pid == must!(SYS_getppid));
        show!(SYS_fcntl, fd, F_SETLK, &range(F_WRLCK, 4, 2));
        show!(SYS_fcntl, fd, F_SETLK, &range(F_RDLCK, 3, 1));
        put(writer, "x");
        show!(SYS_fcntl, fd, F_SETLKW, &range(F_WRLCK, 0, 0));
    });
    take(reader).unwrap();
    thread::sleep(MOMENT);
    // Closing any descriptor of the file releases the locks of the process.
    must!(SYS_close, file(c"a", ""));
    see!(reap(pid));
    show!(SYS_fcntl, fd, F_SETLK, &range(F_WRLCK, 0, 0));
}

fn locks_of_open_files() {
    let first = file(c"a", "");
    let second = must!(SYS_open, c"a", O_RDONLY);
    let mut lock = range(F_RDLCK, 0, 1);
    show!(SYS_fcntl, second, F_OFD_SETLK, &range(F_WRLCK, 0, 0));
    show!(SYS_fcntl, first, F_OFD_SETLK, &range(F_WRLCK, 0, 0));
    show!(SYS_fcntl, second, F_OFD_SETLK, &lock);
    show!(SYS_fcntl, second, F_OFD_GETLK, &mut lock);
    see!(lock.l_pid, lock.l_len);
    show!(SYS_flock, second, LOCK_EX | LOCK_NB);
    woken_by(|| must!(SYS_close, first), || show!(SYS_fcntl, second, F_OFD_SETLKW, &range(F_RDLCK, 0, 1)));
}
