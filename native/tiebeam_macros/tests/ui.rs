//! Misuse of `#[service]` gives readable compile errors. `TRYBUILD=overwrite` updates the expected
//! output.

#[test]
#[ignore = "full tier"]
fn misuse_is_explained() {
    trybuild::TestCases::new().compile_fail("tests/ui/*.rs");
}
