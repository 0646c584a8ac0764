//! Reads and changes the status of files. See `inode(7)`, `utimensat(2)` and `xattr(7)`.
use libc::*;

use crate::calls::support::*;

cases![kinds_of_files, modes, owners, times_that_are_set, times_that_follow_changes, extended_attributes];

fn kinds_of_files() {
    let fd = file(c"a", "abc");
    let mut status = blank!(stat);
    must!(SYS_symlink, c"a", c"b");
    show!(SYS_stat, c"b", &mut status);
    see!(status.st_mode, status.st_size, status.st_nlink, i64::from(status.st_uid) == call!(SYS_geteuid));
    show!(SYS_newfstatat, AT_FDCWD, c"b", &mut status, AT_SYMLINK_NOFOLLOW);
    see!(status.st_mode);
    show!(SYS_newfstatat, fd, c"", &mut status, AT_EMPTY_PATH);
    show!(SYS_newfstatat, fd, c"", &mut status, 0);
    show!(SYS_newfstatat, AT_FDCWD, c"a", &mut status, 1);
    show!(SYS_stat, c"a", UNMAPPED);
    for fd in [fd, new_pipe(0)[0], pair(SOCK_STREAM)[0]] {
        show!(SYS_fstat, fd, &mut status);
        see!(status.st_mode);
    }
    let mut extended = [0_u64; 32];
    show!(SYS_statx, AT_FDCWD, c"b", 0, 0x7ff, &mut extended);
    let [_, _, _, _, inode, size, ..] = extended;
    see!(size, inode == status_of(c"a").st_ino);
    let mut system = blank!(statfs);
    show!(SYS_statfs, c"missing", &mut system);
    show!(SYS_statfs, c".", &mut system);
    see!(system.f_namelen);
    show!(SYS_fstatfs, fd, &mut system);
    see!(system.f_bavail <= system.f_blocks);
}

fn modes() {
    let mode = || status_of(c"a").st_mode;
    show!(SYS_umask, 0o7027);
    let fd = file(c"a", "");
    show!(SYS_umask, 0);
    see!(mode());
    show!(SYS_access, c"a", R_OK | W_OK);
    show!(SYS_access, c"a", 8);
    show!(SYS_faccessat, AT_FDCWD, c"a", X_OK);
    must!(SYS_symlink, c"missing", c"b");
    show!(SYS_faccessat2, AT_FDCWD, c"b", F_OK, AT_SYMLINK_NOFOLLOW);
    show!(SYS_faccessat2, AT_FDCWD, c"b", F_OK, AT_EACCESS);
    show!(SYS_chmod, c"b", 0o600);
    see!(call!(SYS_chmod, c"a", 0o601), mode());
    see!(call!(SYS_fchmod, fd, 0o602), mode());
    see!(call!(SYS_fchmodat, AT_FDCWD, c"a", 0o603), mode());
    // `ENOSYS` is accepted too, because `fchmodat2` was added in Linux 6.6.
    see!(call!(SYS_fchmodat2, AT_FDCWD, c"a", 0o604, 0) == -i64::from(ENOSYS) || mode() == S_IFREG | 0o604);
}

fn owners() {
    let fd = file(c"a", "");
    let user = must!(SYS_geteuid);
    must!(SYS_symlink, c"missing", c"b");
    must!(SYS_fchmod, fd, 0o4700);
    show!(SYS_chown, c"a", user, -1);
    see!(status_of(c"a").st_mode);
    show!(SYS_chown, c"b", user, -1);
    show!(SYS_lchown, c"b", user, -1);
    show!(SYS_fchown, fd, -1, must!(SYS_getegid));
    show!(SYS_fchownat, fd, c"", -1, -1, AT_EMPTY_PATH);
}

fn times_that_are_set() {
    let fd = file(c"a", "");
    let times = || {
        let status = status_of(c"a");
        [status.st_atime, status.st_atime_nsec, status.st_mtime, status.st_mtime_nsec]
    };
    see!(call!(SYS_utime, c"a", &[1_i64, 2]), times());
    see!(call!(SYS_utimes, c"a", &[3_i64, 4, 5, 6]), times());
    see!(call!(SYS_futimesat, AT_FDCWD, c"a", &[7_i64, 8, 9, 10]), times());
    see!(call!(SYS_utimensat, fd, 0, &[0, UTIME_OMIT, 11, 12], 0), times());
    show!(SYS_utimensat, AT_FDCWD, c"a", &[0_i64, -1, 0, 0], 0);
    see!(call!(SYS_utime, c"a", 0), times()[2] > DAY);
}

fn times_that_follow_changes() {
    let fd = file(c"a", "abc");
    let changes = |path, change: &dyn Fn() -> i64| {
        must!(SYS_utime, path, &[1_i64, 1]);
        succeeded(change());
        status_of(path).st_mtime != 1
    };
    see!(changes(c"a", &|| put(fd, "x")), changes(c"a", &|| put(fd, "")));
    see!(changes(c"a", &|| call!(SYS_ftruncate, fd, 1)), changes(c"a", &|| call!(SYS_fchmod, fd, 0o600)));
    see!(changes(c".", &|| call!(SYS_creat, c"b", 0o600)), changes(c".", &|| call!(SYS_unlink, c"b")));
    put(fd, "x");
    let modified = || std::fs::metadata("a").unwrap().modified().unwrap();
    let before = modified();
    until(|| put(fd, "x") == 1 && modified() != before);
}

/// This case uses assertions instead of printing its results. The output would depend on the host, because tmpfs
/// supports `user.*` attributes only since Linux 6.6.
fn extended_attributes() {
    let fd = file(c"a", "");
    let name = c"user.a";
    let families = [
        (c"a".word(), [SYS_setxattr, SYS_getxattr, SYS_listxattr, SYS_removexattr]),
        (c"a".word(), [SYS_lsetxattr, SYS_lgetxattr, SYS_llistxattr, SYS_lremovexattr]),
        (fd.word(), [SYS_fsetxattr, SYS_fgetxattr, SYS_flistxattr, SYS_fremovexattr]),
    ];
    for (file, [set, get, list, remove]) in families {
        let replaced = call!(set, file, name, "abc", 3, XATTR_REPLACE);
        if -replaced == i64::from(EOPNOTSUPP) {
            return;
        }
        assert_eq!(-replaced, i64::from(ENODATA));
        must!(set, file, name, "abc", 3, 0);
        assert_eq!(-call!(set, file, name, "x", 1, XATTR_CREATE), i64::from(EEXIST));
        assert_eq!(call!(get, file, name, 0, 0), 3);
        assert_eq!(-call!(get, file, name, &mut 0, 1), i64::from(ERANGE));
        assert_eq!(text(|buffer| call!(get, file, name, buffer, 256)).unwrap(), "abc");
        assert!(text(|buffer| call!(list, file, buffer, 256)).unwrap().contains("user.a\0"));
        must!(remove, file, name);
        assert_eq!(-call!(remove, file, name), i64::from(ENODATA));
    }
}
