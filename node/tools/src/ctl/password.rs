//! Reads passwords from standard input. On a terminal they are not echoed.
use std::{
    io::{self, Read},
    mem::MaybeUninit,
};

use crate::{
    command::utf8,
    error::{Error, Result, describe, warn},
    output::print,
};

const CONTROL_C: u8 = 3;

pub fn ask(prompt: &str) -> Result<String> {
    let hidden = Hidden::begin();
    print(prompt.as_bytes())?;
    let line = read_line();
    drop(hidden);
    print(b"\n")?;
    line
}

/// Asks for a new password, and then again for confirmation.
pub fn ask_for_new(user: &str) -> Result<String> {
    let password = ask(&format!("Password of {user}: "))?;
    if password.is_empty() {
        return Err(Error::bad_arguments("empty password"));
    }
    if password != ask(&format!("Type password of {user} again for confirmation: "))? {
        return Err(Error::bad_arguments("given passwords are different"));
    }
    Ok(password)
}

/// Reads a password. As in etcd, it ends at the first space.
pub fn read_word() -> Result<String> {
    let line = read_line()?;
    let mut words = line.split_whitespace();
    let password = words.next().unwrap_or_default();
    if words.next().is_some() {
        warn("etcdctl: the password ends at its first space; without --interactive=false it may have spaces");
    }
    Ok(password.to_owned())
}

fn read_line() -> Result<String> {
    let mut line = Vec::new();
    for byte in io::stdin().lock().bytes() {
        match byte.map_err(|error| Error::failed(format!("failed to ask password: {}", describe(&error))))? {
            b'\n' => break,
            CONTROL_C => return Err(Error::new(128 + libc::SIGINT as u8, "")),
            byte => line.push(byte),
        }
    }
    utf8(line.strip_suffix(b"\r").unwrap_or(&line)).map_err(|_| Error::bad_arguments("the password is not UTF-8"))
}

/// A guard that keeps the terminal's echo turned off. It holds the original settings, and restores them when dropped.
struct Hidden(libc::termios);

impl Hidden {
    /// Turns off the terminal's echo (see `termios(3)`). Returns `None` if the input is not a terminal.
    fn begin() -> Option<Hidden> {
        let mut settings = MaybeUninit::uninit();
        // SAFETY: `tcgetattr` initialises `settings` if it returns 0.
        let before = unsafe { (libc::tcgetattr(0, settings.as_mut_ptr()) == 0).then(|| settings.assume_init()) }?;
        let mut hiding = before;
        // Make Ctrl-C end the line instead of sending SIGINT, which would kill the process while echo is still turned
        // off.
        hiding.c_lflag &= !(libc::ECHO | libc::ISIG);
        hiding.c_cc[libc::VEOL] = CONTROL_C;
        set(&hiding);
        Some(Hidden(before))
    }
}

impl Drop for Hidden {
    fn drop(&mut self) {
        set(&self.0);
    }
}

fn set(settings: &libc::termios) {
    // SAFETY: `tcsetattr` only reads `settings`.
    unsafe { libc::tcsetattr(0, libc::TCSANOW, settings) };
}
