//! Compiles `search.c`, the C wrapper that calls the system's DNS resolver.
fn main() {
    println!("cargo::rerun-if-changed=src/resolver/search.c");
    cc::Build::new().file("src/resolver/search.c").compile("search");
    // Since glibc 2.34 the C library itself has the resolver. Earlier versions and macOS have it in `libresolv`.
    println!("cargo::rustc-link-lib=resolv");
}
