//! The program on the front pages.

const EXAMPLE: &str = include_str!("../../examples/two_members.rs");

/// The example without its header.
fn program() -> &'static str {
    EXAMPLE.split_once("\n\n").expect("a header").1
}

#[test]
fn both_readmes_show_the_example() {
    for readme in [include_str!("../../README.md"), include_str!("../../../../README.md")] {
        assert!(readme.contains(&format!("\n{}```", program())));
    }
}

#[test]
fn it_has_at_most_thirty_lines_and_five_imported_names() {
    let imports = program().lines().filter(|line| line.starts_with("use "));
    let names: usize = imports.map(|line| line.split(',').count()).sum();
    let lines = program().lines().count();
    assert!(lines <= 30, "{lines} lines");
    assert!(names <= 5, "{names} imported names");
}
