//! A program for the tests that run programs in the simulation. Each argument is a step, such as `sleep 500`.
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
