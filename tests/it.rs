//! All tests of this package. A test's name begins with its folders, so `cargo test --test it daemon::auth` runs one
//! folder.
mod daemon;
mod etcd;
mod sim;
#[cfg(all(quick, target_os = "linux"))]
mod threads;
mod tidy;
