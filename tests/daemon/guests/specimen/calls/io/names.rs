//! Creates, looks up and removes directory entries. See `path_resolution(7)`, `rename(2)` and `getdents(2)`.
use std::{
    env,
    ffi::{CStr, CString},
    fs,
};

use libc::*;

use crate::calls::support::*;

cases![folders, hard_links, symbolic_links, renaming, listing, the_working_directory, absolute_paths];

fn folders() {
    show!(SYS_mkdir, c"a", 0o777);
    show!(SYS_mkdir, c"a", 0o777);
    show!(SYS_mkdir, c"b/c", 0o777);
    show!(SYS_mkdirat, AT_FDCWD, c"a//b/", 0o700);
    show!(SYS_mkdir, CString::new("x".repeat(256)).unwrap().as_c_str(), 0o700);
    file(c"f", "");
    see!(status_of(c"a").st_mode, status_of(c"a").st_nlink);
    show!(SYS_rmdir, c"a");
    show!(SYS_rmdir, c"f");
    show!(SYS_rmdir, c"a/b/.");
    show!(SYS_unlink, c"a");
    show!(SYS_unlink, c"f/");
    show!(SYS_unlinkat, AT_FDCWD, c"f", 1);
    show!(SYS_unlinkat, AT_FDCWD, c"a/b", AT_REMOVEDIR);
    show!(SYS_rmdir, c"a/");
}

fn hard_links() {
    let fd = file(c"a", "abc");
    show!(SYS_link, c"a", c"b");
    show!(SYS_link, c"a", c"b");
    show!(SYS_link, c".", c"c");
    must!(SYS_symlink, c"a", c"soft");
    show!(SYS_linkat, AT_FDCWD, c"soft", AT_FDCWD, c"c", AT_SYMLINK_FOLLOW);
    show!(SYS_link, c"soft", c"d");
    show!(SYS_rename, c"a", c"b");
    see!(status_of(c"a").st_nlink, status_of(c"a").st_ino == status_of(c"c").st_ino, status_of(c"d").st_mode);
    for name in [c"a", c"b", c"c", c"a"] {
        show!(SYS_unlink, name);
    }
    see!(content(fd));
}

fn symbolic_links() {
    show!(SYS_symlink, c"target", c"a");
    show!(SYS_symlink, c"", c"b");
    show!(SYS_symlinkat, c"loop", AT_FDCWD, c"loop");
    see!(text(|buffer| call!(SYS_readlink, c"a", buffer, 3)));
    see!(text(|buffer| call!(SYS_readlinkat, AT_FDCWD, c"a", buffer, 99)));
    show!(SYS_readlink, c".", &mut 0, 4);
    show!(SYS_open, c"loop", O_RDONLY);
    show!(SYS_open, c"a", O_NOFOLLOW);
    show!(SYS_open, c"a", O_CREAT | O_EXCL, 0o600);
    file(c"a", "abc");
    see!(status_of(c"target").st_size, status_of(c"a").st_size);
    fs::create_dir_all("x/y").unwrap();
    must!(SYS_symlink, c"x/y", c"deep");
    show!(SYS_access, c"deep/../y", F_OK);
    show!(SYS_access, c"target/..", F_OK);
}

fn renaming() {
    let rename = |old: &CStr, new: &CStr, flags: u32| call!(SYS_renameat2, AT_FDCWD, old, AT_FDCWD, new, flags);
    let fd = file(c"a", "1");
    file(c"b", "22");
    fs::create_dir_all("x/y").unwrap();
    fs::create_dir("z").unwrap();
    see!(rename(c"a", c"b", RENAME_NOREPLACE), rename(c"a", c"c", RENAME_EXCHANGE));
    see!(rename(c"a", c"b", RENAME_EXCHANGE), rename(c"a", c"b", RENAME_EXCHANGE | RENAME_NOREPLACE));
    show!(SYS_renameat, AT_FDCWD, c"a", AT_FDCWD, c"b");
    see!(content(fd), status_of(c"b").st_size);
    show!(SYS_rename, c"a", c"b");
    show!(SYS_rename, c"b", c"z");
    show!(SYS_rename, c"z", c"b");
    show!(SYS_rename, c"z", c"x");
    show!(SYS_rename, c"x", c"x/y/w");
    show!(SYS_rename, c"x", c"z");
}

fn listing() {
    let fd = file(c"a", "");
    must!(SYS_mkdir, c"b", 0o700);
    must!(SYS_symlink, c"a", c"c");
    let folder = must!(SYS_open, c".", O_RDONLY);
    // This buffer holds exactly one `linux_dirent64` with a short name. The file type is at byte 18, and the name
    // follows it.
    let mut entry = [0_u8; 24];
    show!(SYS_getdents64, fd, &mut entry, 24);
    show!(SYS_getdents64, folder, &mut entry, 8);
    for _ in 0..2 {
        let mut entries = Vec::new();
        while must!(SYS_getdents64, folder, &mut entry, 24) > 0 {
            entries.push((CStr::from_bytes_until_nul(&entry[19..]).unwrap().to_owned(), entry[18]));
        }
        entries.sort();
        see!(entries);
        show!(SYS_lseek, folder, 0, SEEK_SET);
    }
}

fn the_working_directory() {
    let start = must!(SYS_open, c".", O_RDONLY);
    show!(SYS_fchdir, file(c"f", ""));
    show!(SYS_chdir, c"f");
    must!(SYS_mkdir, c"a", 0o700);
    show!(SYS_chdir, c"a");
    show!(SYS_rename, c"../a", c"../b");
    see!(env::current_dir().unwrap().file_name());
    show!(SYS_getcwd, &mut 0, 2);
    show!(SYS_rmdir, c"../b");
    show!(SYS_getcwd, &mut [0_u8; PAGE], PAGE);
    show!(SYS_creat, c"f", 0o600);
    show!(SYS_fchdir, start);
    show!(SYS_access, c"f", F_OK);
}

fn absolute_paths() {
    let folder = env::current_dir().unwrap().join("folder");
    let target = folder.join("b");
    fs::create_dir_all(&folder).unwrap();
    fs::write(folder.join("a"), "text").unwrap();
    fs::rename(folder.join("a"), &target).unwrap();
    std::os::unix::fs::symlink(&target, "link").unwrap();
    see!(fs::read_to_string("link"), fs::read_link("link").unwrap() == target);
    see!(fs::canonicalize("link").unwrap() == target);
    see!(fs::copy("link", "copy"), fs::File::open("copy").unwrap().sync_all());
    see!(fs::metadata(folder.join("a")).err(), fs::remove_dir_all(&folder), folder.exists());
}
