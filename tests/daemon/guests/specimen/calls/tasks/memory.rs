//! Maps and shares memory. See `mmap(2)`, `mlock(2)`, `membarrier(2)` and `shmop(2)`.
use std::sync::atomic::Ordering::SeqCst;

use libc::*;

use crate::calls::support::*;

cases![mapped_files, locked_pages, barriers, shared_segments];

fn mapped_files() {
    let fd = file(c"a", "abcd");
    let shared = map(MAP_SHARED, fd);
    let private = map(MAP_PRIVATE, fd);
    private.fetch_add(2, SeqCst);
    shared.fetch_add(1, SeqCst);
    see!(content(fd), put(fd, "xy"), shared, private);
    show!(SYS_msync, shared, PAGE, MS_SYNC);
    show!(SYS_msync, shared, PAGE, MS_SYNC | MS_ASYNC);
    show!(SYS_msync, shared.word() + 1, 1, MS_SYNC);
    for fd in [CLOSED, must!(SYS_open, c"a", O_RDONLY), must!(SYS_open, c"a", O_WRONLY), pair(SOCK_STREAM)[0]] {
        show!(SYS_mmap, 0, PAGE, PROT_WRITE, MAP_SHARED, fd, 0);
    }
    show!(SYS_mmap, 0, 0, PROT_READ, MAP_SHARED, fd, 0);
    show!(SYS_mmap, 0, PAGE, PROT_READ, MAP_SHARED, fd, 1);
    must!(SYS_ftruncate, fd, 0);
    must!(SYS_prctl, PR_SET_DUMPABLE, 0);
    see!(reap(child(|| shared.store(1, SeqCst))));
}

fn locked_pages() {
    let page = shared_word();
    let mut resident = 0_u8;
    show!(SYS_mlock, page, PAGE);
    show!(SYS_mincore, page, PAGE, &mut resident);
    see!(resident & 1);
    show!(SYS_mincore, page.word() + 1, 1, &mut resident);
    show!(SYS_mincore, 0, 1, &mut resident);
    show!(SYS_munlock, page, PAGE);
    show!(SYS_mlockall, 0);
    see!([call!(SYS_mlockall, MCL_FUTURE), call!(SYS_munlockall)]);
}

fn barriers() {
    see!(must!(SYS_membarrier, MEMBARRIER_CMD_QUERY) & MEMBARRIER_CMD_PRIVATE_EXPEDITED);
    show!(SYS_membarrier, MEMBARRIER_CMD_REGISTER_PRIVATE_EXPEDITED);
    show!(SYS_membarrier, MEMBARRIER_CMD_PRIVATE_EXPEDITED);
    show!(SYS_membarrier, 3);
}

fn shared_segments() {
    show!(SYS_shmget, IPC_PRIVATE, 0, 0o600);
    let id = must!(SYS_shmget, IPC_PRIVATE, 100, 0o600);
    let address = call!(SYS_shmat, id, 0, 0);
    let [reader, writer] = new_pipe(0);
    let status = || {
        let mut status = blank!(shmid_ds);
        (call!(SYS_shmctl, id, IPC_STAT, &mut status), status.shm_segsz, status.shm_nattch)
    };
    show!(SYS_shmctl, id, IPC_RMID);
    see!(status(), put(writer, "abc"));
    reap(child(|| see!(call!(SYS_read, reader, call!(SYS_shmat, id, 0, 0), 3), status())));
    see!(call!(SYS_write, writer, address, 4), take(reader));
    // Wait until the child's attachment is gone. Linux may report a child's exit before it releases the child's memory.
    until(|| status().2 == 1);
    show!(SYS_shmdt, address);
    show!(SYS_shmdt, address);
    see!(status());
}
