//! Reads, writes, resizes and copies files. See `read(2)`, `readv(2)`, `truncate(2)` and `sendfile(2)`.
use libc::*;

use crate::calls::support::*;

cases![offsets, vectors, sizes, flushes, copies_in_the_kernel];

fn offsets() {
    let fd = file(c"a", "abcdef");
    show!(SYS_lseek, fd, -2, SEEK_END);
    see!(take(fd), take(fd));
    show!(SYS_lseek, fd, 2, SEEK_CUR);
    see!(put(fd, "x"));
    show!(SYS_pwrite64, fd, "Y", 1, 1);
    show!(SYS_lseek, fd, 0, SEEK_CUR);
    show!(SYS_lseek, fd, -1, SEEK_SET);
    show!(SYS_lseek, fd, 0, 9);
    show!(SYS_lseek, fd, 0, SEEK_HOLE);
    show!(SYS_lseek, fd, 99, SEEK_DATA);
    show!(SYS_pread64, fd, &mut 0, 1, -1);
    show!(SYS_pread64, fd, UNMAPPED, 1, 0);
    show!(SYS_write, fd, UNMAPPED, 1);
    let appender = must!(SYS_open, c"a", O_WRONLY | O_APPEND);
    see!(put(appender, "1"));
    show!(SYS_pwrite64, appender, "2", 1, 0);
    see!(content(fd));
}

fn vectors() {
    let fd = file(c"a", "");
    let parts = [["ab".word(), 2], [0, 0], ["c".word(), 1]];
    show!(SYS_writev, fd, &parts, 3);
    show!(SYS_pwritev, fd, &parts, 3, 5);
    show!(SYS_pwritev2, fd, &parts, 3, -1);
    show!(SYS_pwritev2, fd, &parts, 3, 0, 0, RWF_APPEND);
    show!(SYS_writev, fd, &parts, 0);
    show!(SYS_writev, fd, &[[0_usize; 2]; 1025], 1025);
    see!(content(fd));
    let halves = |buffer: &mut [u8]| {
        let start = buffer.word();
        [[start, 1], [start + 1, 2]]
    };
    see!(text(|buffer| call!(SYS_readv, fd, &halves(buffer), 2)));
    see!(text(|buffer| call!(SYS_preadv, fd, &halves(buffer), 2, 1)));
    see!(text(|buffer| call!(SYS_preadv2, fd, &halves(buffer), 2, -1)));
    see!(text(|buffer| call!(SYS_preadv2, fd, &halves(buffer), 2, 0, 0, 1 << 30)));
}

fn sizes() {
    let fd = file(c"a", "abcdef");
    let reader = must!(SYS_open, c"a", O_RDONLY);
    show!(SYS_truncate, c"a", 3);
    show!(SYS_ftruncate, fd, 5);
    see!(content(fd));
    show!(SYS_truncate, c".", 0);
    show!(SYS_truncate, c"a", -1);
    show!(SYS_ftruncate, reader, 0);
    show!(SYS_fallocate, fd, 0, 0, 7);
    show!(SYS_fallocate, fd, FALLOC_FL_KEEP_SIZE, 0, 99);
    show!(SYS_fallocate, fd, FALLOC_FL_KEEP_SIZE | FALLOC_FL_PUNCH_HOLE, 1, 1);
    see!(content(fd));
    show!(SYS_fallocate, fd, 0, 0, 0);
    show!(SYS_fallocate, reader, 0, 0, 1);
}

fn flushes() {
    for fd in [file(c"a", "abc"), new_pipe(0)[0], CLOSED] {
        show!(SYS_fsync, fd);
        show!(SYS_fdatasync, fd);
        show!(SYS_sync_file_range, fd, 0, 0, SYNC_FILE_RANGE_WRITE);
        show!(SYS_fadvise64, fd, 0, 0, POSIX_FADV_SEQUENTIAL);
        show!(SYS_readahead, fd, 0, 1);
    }
    show!(SYS_fsync, must!(SYS_open, c".", O_RDONLY));
    show!(SYS_syncfs, must!(SYS_memfd_create, c"name", 0));
    show!(SYS_syncfs, CLOSED);
}

fn copies_in_the_kernel() {
    let source = file(c"a", "abcdef");
    let target = file(c"b", "");
    let [near, far] = pair(SOCK_STREAM);
    let [reader, writer] = new_pipe(0);
    let mut offset = 1_i64;
    show!(SYS_sendfile, near, source, &mut offset, 2);
    see!(offset, take(far));
    show!(SYS_sendfile, target, source, 0, 2);
    show!(SYS_sendfile, reader, source, 0, 1);
    show!(SYS_copy_file_range, source, &mut offset, target, 0, 99, 0);
    see!(offset, content(target));
    show!(SYS_copy_file_range, source, 0, target, 0, 1, 1);
    show!(SYS_copy_file_range, source, 0, writer, 0, 1, 0);
    show!(SYS_splice, source, 0, writer, 0, 99, 0);
    show!(SYS_splice, reader, &mut offset, target, 0, 1, 0);
    show!(SYS_splice, reader, 0, near, 0, 99, 0);
    see!(take(far));
    show!(SYS_splice, reader, 0, target, 0, 1, SPLICE_F_NONBLOCK);
    show!(SYS_splice, source, 0, target, 0, 1, 0);
    show!(SYS_sendfile, near, source, 0, 1);
}
