//! `cargo xtask bench groups`.

fn main() -> std::process::ExitCode {
    oarlock_bench_groups::main()
}
