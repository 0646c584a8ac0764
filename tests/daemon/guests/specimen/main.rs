//! A program for the tests that run programs in the simulation. Each argument is a step, such as `sleep 500`.
#[cfg(all(target_os = "linux", target_arch = "x86_64"))]
mod calls;
#[cfg(target_os = "linux")]
mod chance;
#[cfg(target_os = "linux")]
mod steps;

fn main() -> std::io::Result<()> {
    #[cfg(target_os = "linux")]
    steps::take_all()?;
    Ok(())
}
