//! Taking a CPU profile never stops the member.
use detcd_tests::support::{
    Addresses, Cluster,
    binaries::detcd,
    clients::auth::{KEY, call},
    files, wait,
};
use serde_json::json;
use std::{
    io::{Read, Write},
    net::TcpStream,
};

/// C code that imitates libgcc in a static arm64 binary, which takes a lock while it walks a stack. Unless SIGPROF is
/// blocked, this code holds its lock for some milliseconds, so that the signal soon arrives while the lock is held.
const LOCKING_WALK: &str = r#"
    #include <dlfcn.h>
    #include <pthread.h>
    #include <signal.h>
    static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
    int _Unwind_Backtrace(void *visit, void *argument) {
        static int (*walk)(void *, void *);
        if (!walk) walk = dlsym(RTLD_NEXT, "_Unwind_Backtrace");
        sigset_t blocked;
        pthread_sigmask(SIG_BLOCK, NULL, &blocked);
        int turns = sigismember(&blocked, SIGPROF) ? 0 : 5000000;
        pthread_mutex_lock(&lock);
        for (volatile int turn = 0; turn < turns; turn++) {}
        pthread_mutex_unlock(&lock);
        return walk(visit, argument);
    }
"#;

#[test]
fn a_sample_of_the_processor_does_not_interrupt_one_of_the_heap() {
    let dir = files::temp_dir();
    let mut cluster = Cluster::prepare(&detcd(), &Addresses::reserve(1));
    cluster.member(0).set("enable-pprof", "true");
    cluster.member(0).add_env("LD_PRELOAD", &files::library(dir.path(), LOCKING_WALK).display().to_string());
    cluster.start_all();
    let site = cluster.members[0].site();
    call(&site, "", "kv/put", json!({ "key": KEY, "value": "eHh4".repeat(200_000) })).expect("a put");
    let mut profile = TcpStream::connect(site.address).expect("a connection");
    profile.write_all(b"GET /debug/pprof/profile?seconds=3 HTTP/1.0\r\n\r\n").expect("a connection");
    let mut answer = Vec::new();
    profile.set_nonblocking(true).expect("a socket");
    // Keep reading the large value. jemalloc samples most allocations of that size, and walks the stack for each
    // sample.
    wait::until("the profile ends", || {
        call(&site, "", "kv/range", json!({ "key": KEY })).expect("the member answers");
        profile.read_to_end(&mut answer).is_ok()
    });
    assert!(answer.starts_with(b"HTTP/1.0 200"), "{}", String::from_utf8_lossy(&answer));
}
