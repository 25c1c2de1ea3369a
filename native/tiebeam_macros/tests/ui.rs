//! Misuse of `#[service]` gives readable compile errors. `TRYBUILD=overwrite` updates the expected
//! output.

#[test]
#[ignore = "full tier"]
fn misuse_gives_helpful_compile_errors() {
    trybuild::TestCases::new().compile_fail("tests/ui/*.rs");
}
