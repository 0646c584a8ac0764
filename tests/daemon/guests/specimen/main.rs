//! A program for the tests of guests. Each argument is a step, such as `sleep 500`.
#[cfg(target_os = "linux")]
mod chance;
#[cfg(target_os = "linux")]
mod kernel;
#[cfg(target_os = "linux")]
mod steps;

fn main() -> std::io::Result<()> {
    #[cfg(target_os = "linux")]
    steps::take_all()?;
    Ok(())
}
