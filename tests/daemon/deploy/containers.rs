//! Runs members as the daemon's container image would: with the image's files, and with the environment, working
//! directory and command from its Dockerfile. Linux namespaces stand in for a container engine.
use detcd_tests::support::{binaries::detcd, files, process};
use std::{fs, time::Duration};

const BOUND: Duration = Duration::from_secs(180);
/// The shell code that every script of these tests begins with. The directory `root` is the file system of the
/// container.
const BEGINNING: &str = r#"
    ip link set lo up
    trap '[ $? = 0 ] || tail member.log >&2' EXIT
    instruction() { sed -n "s/^$1 //p" "$DEPLOY/detcd.Dockerfile"; }
    workdir=$(instruction WORKDIR)
    command=$(instruction CMD | tr -d '[]",')
    # The daemon is mounted in the place of an empty file, because a copy of it would take long.
    touch empty
    "$DEPLOY/image-files" empty files.tar
    mkdir -p root/proc
    tar --extract --no-same-owner --preserve-permissions --file files.tar --directory root
    mount --bind "$DETCD" root/usr/local/bin/detcd
    mount --rbind /proc root/proc
    echo '127.0.0.1 localhost' >root/etc/hosts
    # Only the daemon of a release is static.
    for library in $(ldd "$DETCD" | grep -o '/[^ ]*'); do install -D $library root$library; done
    inside() { exec env -i $(instruction ENV) $(type -P unshare) --root root --wd "$workdir" "$@"; }
    start() {
      rm -f member.log
      "$@" 2>member.log &
      member=$!
      until grep -qs 'ready to serve client requests' member.log; do kill -0 $member || return; sleep 0.05; done
    }
    stop() {
      kill $member
      wait $member || true
    }
    ctl() { (inside etcdctl --command-timeout 60s "$@"); }
    # Leaves a data directory at this path of the container. Its only value is the path.
    data() {
      start "$DETCD" --data-dir "root$1"
      ctl put place "$1" >/dev/null
      stop
    }
    # Prints the value that a container with this command serves.
    served() {
      start inside "$@"
      ctl get place --print-value-only
      stop
    }
"#;

#[track_caller]
fn run(script: &str) -> String {
    let dir = files::temp_dir();
    let mut command = process::sandbox(&format!("{BEGINNING}{script}"));
    command.current_dir(dir.path()).env("DETCD", fs::canonicalize(detcd()).expect("the daemon exists"));
    command.env("DEPLOY", concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy"));
    let output = process::run(command, "", BOUND);
    assert_eq!(output.code, Some(0), "{}{}", output.stdout, output.stderr);
    output.stdout
}

#[test]
#[cfg_attr(no_network, ignore = "needs network namespaces")]
fn the_image_finds_data_where_that_of_etcd_has_left_it() {
    let printed = run("data /var/lib/etcd/default.etcd
        served $command
        data /var/lib/etcd/data
        mkdir root/data
        served etcd --data-dir data
        grep -q 'not in the empty /data' member.log");
    assert_eq!(printed, "/var/lib/etcd/default.etcd\n/var/lib/etcd/data\n");
}

#[test]
#[cfg_attr(no_network, ignore = "needs network namespaces")]
fn the_image_finds_data_where_that_of_the_last_release_has_left_it() {
    let printed = run("data /default.etcd
        served $command
        grep -q 'give it absolute paths' member.log
        data /data
        echo 'data-dir: data' >root/etcd.yml
        served etcd --config-file etcd.yml");
    assert_eq!(printed, "/default.etcd\n/data\n");
}

#[test]
#[cfg_attr(no_network, ignore = "needs network namespaces")]
fn with_data_in_both_places_the_operator_chooses() {
    let printed = run("data /default.etcd
        data /var/lib/etcd/default.etcd
        if start inside $command; then exit 1; fi
        grep -q 'choose one with absolute paths' member.log
        served etcd --data-dir /default.etcd
        data /var/etcd/default.etcd
        workdir=/var/etcd
        served $command");
    assert_eq!(printed, "/default.etcd\n/var/etcd/default.etcd\n");
}

#[test]
#[cfg_attr(no_network, ignore = "needs network namespaces")]
fn the_image_has_the_users_the_directories_and_the_cas_of_that_of_etcd() {
    let printed = run("cat root/etc/passwd
        stat --format '%a %n' root/tmp root/var/etcd root/var/lib/etcd
        tar --list --verbose --file files.tar home/nonroot
        ctl --endpoints https://localhost:1 --dial-timeout 100ms --command-timeout 100ms get key 2>&1 || true");
    let users = ["nobody:x:65534:65534:", "nonroot:x:65532:65532:", "drwx------ 65532/65532"];
    let directories = ["1777 root/tmp", "755 root/var/etcd", "755 root/var/lib/etcd"];
    assert!(users.iter().chain(&directories).all(|part| printed.contains(part)), "{printed}");
    // This error shows that the image has CA certificates. Without them, etcdctl would fail before it tries to connect.
    assert!(printed.contains("connection refused"), "{printed}");
}

/// A container with a read-only file system has only `/dev/shm` for temporary files.
#[test]
#[cfg_attr(any(no_network, no_curl), ignore = "needs network namespaces and curl")]
fn profiles_are_served_wherever_a_temporary_file_can_be_made() {
    let printed = run("profiles() {
          for path in heap 'profile?seconds=1'; do
            curl --silent --noproxy '*' --output answer --write-out '%{http_code} ' localhost:2379/debug/pprof/$path
            grep --only-matching 'set TMPDIR' answer || echo
          done
        }
        start inside etcd --enable-pprof
        profiles
        stop
        rm -r root/tmp
        start inside etcd --enable-pprof
        profiles
        mkdir -p root/dev/shm
        profiles");
    assert_eq!(printed, "200 \n200 \n500 set TMPDIR\n500 set TMPDIR\n200 \n200 \n");
}

#[test]
#[cfg_attr(no_network, ignore = "needs network namespaces")]
fn a_new_member_with_the_settings_for_the_last_release_writes_to_its_volume() {
    let printed = run("mkdir root/data
        mount --types tmpfs volume root/data
        mkdir root/data/lost+found
        served etcd --data-dir data
        ls root/data");
    assert_eq!(printed, "lost+found\nmember\n");
}
