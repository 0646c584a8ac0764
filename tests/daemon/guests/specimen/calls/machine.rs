//! Queries properties of the machine, such as its uptime and network interfaces. The results are predictable only on a
//! simulated machine, so this code runs only as a guest and is not compared with Linux.
use std::{
    env,
    ffi::CStr,
    fs, io,
    net::{Ipv4Addr, ToSocketAddrs, UdpSocket},
    ptr, thread,
    time::Instant,
};

use libc::*;

use super::support::*;

pub fn ask(question: &str) -> io::Result<()> {
    match question {
        "uptime" => uptime()?,
        "names" => names()?,
        "interfaces" => interfaces(),
        "order" => order()?,
        "permissions" => permissions(),
        "delay" => delay(),
        // `sync` is tested only in a guest, because on real Linux it would wait for all of the host's disks.
        "sync" => _ = must!(SYS_sync),
        _ => panic!("there is no question {question:?}"),
    }
    Ok(())
}

/// Prints the monotonic clock. Then prints `/proc/uptime` several times, opening it through a different path each time.
fn uptime() -> io::Result<()> {
    let mut time = [0_i64; 2];
    must!(SYS_clock_gettime, CLOCK_MONOTONIC, &mut time);
    println!("{}.{:09}", time[0], time[1]);
    must!(SYS_symlink, c"../proc", c"/machine/link");
    env::set_current_dir("/")?;
    for path in
        ["/proc", "//proc", "proc", "/../usr/../proc/.", "/machine/link", "/proc/self/..", "/proc/self/cwd/proc"]
    {
        print!("{}", fs::read_to_string(format!("{path}/uptime"))?);
    }
    let folder = must!(SYS_open, c"/usr", O_PATH);
    print!("{}", take(must!(SYS_openat, folder, c"../proc/uptime", O_RDONLY)).unwrap());
    Ok(())
}

/// Resolves a few host names, both through libc and with a raw DNS query. Prints one line per name: the name, the
/// address from libc, the DNS response code, and the address from the DNS reply.
fn names() -> io::Result<()> {
    let settings = fs::read_to_string("/etc/resolv.conf")?;
    let server = settings.lines().find_map(|line| line.strip_prefix("nameserver ")).unwrap();
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    socket.connect((server, 53))?;
    for name in ["a", "A", "missing"] {
        let found = (name, 0).to_socket_addrs().ok().and_then(|mut all| all.next()).map(|address| address.ip());
        // Section 4.1 of RFC 1035 describes the query and the reply.
        let header = [0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
        socket.send(&[&header[..], &[name.len() as u8], name.as_bytes(), &[0, 0, 1, 0, 1]].concat())?;
        let mut reply = [0; 512];
        let length = socket.recv(&mut reply)?;
        let address = (reply[7] == 1).then(|| &reply[length - 4..length]);
        println!("{name} {found:?} {} {address:?}", reply[3] & 15);
    }
    Ok(())
}

/// Prints the IPv4 address of each interface that is up.
fn interfaces() {
    let mut next = ptr::null_mut();
    // SAFETY: libc returns a valid list, which is never freed, and the family tells the type of an address.
    unsafe {
        assert_eq!(getifaddrs(&mut next), 0);
        while let Some(entry) = next.as_ref() {
            let is_ipv4 = entry.ifa_addr.as_ref().is_some_and(|address| i32::from(address.sa_family) == AF_INET);
            if is_ipv4 && entry.ifa_flags & IFF_UP as u32 != 0 {
                let address = Ipv4Addr::from((*entry.ifa_addr.cast::<sockaddr_in>()).sin_addr.s_addr.to_ne_bytes());
                let name = CStr::from_ptr(entry.ifa_name).to_string_lossy();
                println!("{} {name} {address}", if_nametoindex(entry.ifa_name));
            }
            next = entry.ifa_next;
        }
    }
}

/// Creates a folder with twelve files and lists it twice, to show the order of its entries.
fn order() -> io::Result<()> {
    fs::create_dir("folder")?;
    for name in 'a'..='l' {
        fs::write(format!("folder/{name}"), "")?;
    }
    for _ in 0..2 {
        for entry in fs::read_dir("folder")? {
            print!("{}", entry?.file_name().display());
        }
        println!();
    }
    Ok(())
}

/// Checks permissions, first as root and then in a child process that has switched to an ordinary user.
fn permissions() {
    const USER: u32 = 70;
    const GROUP: u32 = 71;
    must!(SYS_chdir, c"/tmp");
    must!(SYS_mkdir, c"closed", 0o700);
    must!(SYS_mkdir, c"open", 0o755);
    must!(SYS_fchown, must!(SYS_creat, c"shared", 0o640), 0, GROUP);
    must!(SYS_creat, c"secret", 0);
    let secret = must!(SYS_open, c"secret", O_RDWR);
    must!(SYS_setresuid, -1, USER, -1);
    assert_eq!(-call!(SYS_open, c"secret", O_RDONLY), i64::from(EACCES));
    must!(SYS_access, c"secret", R_OK);
    must!(SYS_setresuid, -1, 0, -1);
    let pid = child(|| {
        must!(SYS_setgroups, 1, &GROUP);
        must!(SYS_setgid, USER);
        must!(SYS_setuid, USER);
        must!(SYS_open, c"shared", O_RDONLY);
        must!(SYS_creat, c"own", 0o600);
        assert_eq!(put(secret, "x"), 1);
        assert_eq!([status_of(c"own").st_uid, status_of(c"own").st_gid], [USER; 2]);
        let denied = [
            call!(SYS_open, c"secret", O_RDONLY),
            call!(SYS_open, c"shared", O_WRONLY),
            call!(SYS_truncate, c"shared", 0),
            call!(SYS_access, c"closed/a", F_OK),
            call!(SYS_chdir, c"closed"),
            call!(SYS_mkdir, c"open/a", 0o700),
            call!(SYS_rename, c"own", c"open/a"),
        ];
        assert_eq!(denied, denied.map(|_| -i64::from(EACCES)));
        let forbidden = [
            call!(SYS_unlink, c"secret"),
            call!(SYS_chmod, c"secret", 0o777),
            call!(SYS_utime, c"secret", &[1_i64, 1]),
            call!(SYS_chown, c"own", 0, -1),
            call!(SYS_kill, must!(SYS_getppid), 0),
            call!(SYS_setgroups, 0, 0),
            call!(SYS_setgid, 0),
            call!(SYS_setuid, 0),
        ];
        assert_eq!(forbidden, forbidden.map(|_| -i64::from(EPERM)));
    });
    println!("status {}", reap(pid));
}

/// Calls `getppid` repeatedly in two threads, and prints the duration of the slowest call in milliseconds.
fn delay() {
    let timed_call = |_| {
        let began = Instant::now();
        must!(SYS_getppid);
        began.elapsed().as_millis()
    };
    let threads = [(); 2].map(|()| thread::spawn(move || (0..3_000).map(timed_call).max()));
    println!("{}", threads.into_iter().filter_map(|thread| thread.join().unwrap()).max().unwrap());
}
