//! Waits on futexes. See `futex(2)`, `set_tid_address(2)` and `get_robust_list(2)`.
use std::{
    sync::{
        Condvar, Mutex,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
    thread,
    time::Instant,
};

use libc::*;

use crate::calls::support::*;

cases![waits_that_nobody_ends, a_waiter_moves, futexes_between_processes, the_end_of_a_thread, robust_mutexes];

fn waits_that_nobody_ends() {
    let word = &AtomicU32::new(1);
    show!(SYS_futex, word, FUTEX_WAIT, 0);
    show!(SYS_futex, word, FUTEX_WAIT, 1, &BRIEF);
    show!(SYS_futex, word, FUTEX_WAIT, 1, &[0_i64, -1]);
    show!(SYS_futex, word.word() + 1, FUTEX_WAIT, 1, &BRIEF);
    show!(SYS_futex, UNMAPPED, FUTEX_WAIT, 1);
    show!(SYS_futex, word, FUTEX_WAIT_BITSET, 1, &BRIEF, 0, 0);
    show!(SYS_futex, word, FUTEX_WAIT_BITSET | FUTEX_CLOCK_REALTIME, 1, &[DAY, 0], 0, 1);
    show!(SYS_futex, word, FUTEX_WAKE, 1);
    let began = Instant::now();
    let timed_out = Condvar::new().wait_timeout(Mutex::new(()).lock().unwrap(), MOMENT).unwrap().1.timed_out();
    see!(timed_out, began.elapsed() >= MOMENT);
}

fn a_waiter_moves() {
    let first = &AtomicU32::new(0);
    let second = &AtomicU32::new(0);
    show!(SYS_futex, first, FUTEX_CMP_REQUEUE, 0, 1, second, 1);
    let wake = || {
        until(|| must!(SYS_futex, first, FUTEX_CMP_REQUEUE, 0, 1, second, 0) == 1);
        show!(SYS_futex, first, FUTEX_WAKE, 1);
        show!(SYS_futex, second, FUTEX_WAKE_BITSET, 1, 0, 0, 2);
        show!(SYS_futex, second, FUTEX_WAKE_BITSET, 1, 0, 0, 3);
    };
    see!(woken_by(wake, || call!(SYS_futex, first, FUTEX_WAIT_BITSET, 0, 0, 0, 1)));
    show!(SYS_futex, first, FUTEX_WAKE_OP, 1, 1, second, FUTEX_OP(FUTEX_OP_ADD, 5, FUTEX_OP_CMP_EQ, 0));
    see!(second);
}

fn futexes_between_processes() {
    let fd = file(c"a", "\0\0\0\0");
    for [ours, theirs] in [[shared_word(); 2], [map(MAP_SHARED, fd), map(MAP_SHARED, fd)]] {
        let pid = child(|| see!(call!(SYS_futex, theirs, FUTEX_WAIT, 0)));
        thread::sleep(MOMENT);
        show!(SYS_futex, ours, FUTEX_WAKE | FUTEX_PRIVATE_FLAG, 1);
        until(|| must!(SYS_futex, ours, FUTEX_WAKE, 1) == 1);
        see!(reap(pid));
    }
}

fn the_end_of_a_thread() {
    static ALIVE: AtomicU32 = AtomicU32::new(1);
    thread::spawn(|| see!(call!(SYS_set_tid_address, &ALIVE) == call!(SYS_gettid)));
    while ALIVE.load(SeqCst) == 1 {
        call!(SYS_futex, &ALIVE, FUTEX_WAIT, 1);
    }
    see!(ALIVE);
}

fn robust_mutexes() {
    let mut head = 0_usize;
    let mut length = 0_usize;
    show!(SYS_get_robust_list, 0, &mut head, &mut length);
    see!(length);
    show!(SYS_set_robust_list, head, 1);
    show!(SYS_set_robust_list, head, length);
    let address = call!(SYS_mmap, 0, PAGE, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1);
    let mutex = move || address as *mut pthread_mutex_t;
    let mut attributes = blank!(pthread_mutexattr_t);
    let [reader, writer] = new_pipe(0);
    // SAFETY: the mutex has a page of its own, which stays mapped.
    unsafe {
        pthread_mutexattr_init(&mut attributes);
        pthread_mutexattr_setrobust(&mut attributes, PTHREAD_MUTEX_ROBUST);
        pthread_mutexattr_setpshared(&mut attributes, PTHREAD_PROCESS_SHARED);
        pthread_mutex_init(mutex(), &attributes);
        thread::spawn(move || see!(pthread_mutex_lock(mutex()))).join().unwrap();
        see!(pthread_mutex_lock(mutex()), pthread_mutex_consistent(mutex()), pthread_mutex_unlock(mutex()));
        let pid = child(|| {
            pthread_mutex_lock(mutex());
            put(writer, "x");
            idle();
        });
        take(reader).unwrap();
        see!(woken_by(|| kill(pid, SIGKILL), || pthread_mutex_lock(mutex())), reap(pid));
    }
}
