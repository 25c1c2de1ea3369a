//! Reads the test vectors that the Elixir tests share.

/// Calls `step` with the words of each `operation = result` line, and checks its result. Where the
/// hosts have different roles, the result is `BEAM | RUST`.
pub(crate) fn replay(vectors: &str, mut step: impl FnMut(&[&str]) -> String) {
    for (number, line) in (1..).zip(vectors.lines()) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let (operation, result) = line.split_once(" = ").expect("an operation and its result");
        let result = result
            .split_once(" | ")
            .map_or(result, |(_beam, rust)| rust);
        let words: Vec<&str> = operation.split(' ').collect();
        assert_eq!(step(&words), result, "line {number}: {operation}");
    }
}
