//! What `tiebeam rpc` prints for a function on a BEAM node.

use tiebeam_core::Random;
use tiebeam_node::{Term, from_term};

use super::{Host, stdout};

fn pick(random: &mut Random, choices: &'static str) -> &'static str {
    let choices: Vec<_> = choices.split('|').collect();
    choices[random.below(choices.len() as u64) as usize]
}

fn term(random: &mut Random, depth: u64) -> String {
    if depth == 0 {
        let leaves = r#"ok|'Two words'|-7|1.0e10|"é"|"€"|<<"text">>|<<1,2:3>>|#{b => 1, a => []}"#;
        return pick(random, leaves).into();
    }
    let elements: Vec<_> = (0..random.below(7))
        .map(|_| term(random, depth - 1))
        .collect();
    pick(random, "[_]|{_}").replace('_', &elements.join(","))
}

/// Returns a valid format and its arguments, in Erlang syntax.
fn directive(random: &mut Random) -> (String, String) {
    let integer = random.below(200_000) as i64 - 100_000;
    let mut fields = pick(random, "|20|-20|.2|.16|20.3|20..0|-20.8._");
    let (controls, args) = match random.below(7) {
        0 => ("b|B|#|+", integer.to_string()),
        1 => ("x|X", format!("{integer}, \"0x\"")),
        2 => ("e|f|g", format!("{integer}.5e{}", integer % 9)),
        3 => (
            "s|ts",
            pick(random, r#"name|"é"|[<<"é"/utf8>>, "abc"]"#).into(),
        ),
        4 => ("c|tc", pick(random, "65|233|8364").into()),
        5 => ("W|tW", format!("{}, 4", term(random, 2))),
        _ => {
            fields = pick(random, "|30");
            ("p|tp|lp|w|i", term(random, 3))
        }
    };
    (
        format!("\"<~{fields}{}>~n\"", pick(random, controls)),
        format!("[{args}]"),
    )
}

#[test]
fn remote_output_matches_the_beam() {
    let host = Host::new();
    let (_epmd, _beam) = (host.node("a@127.0.0.1", &[]), host.beam("e@127.0.0.1"));
    let rpc = |module, function, args: &str| {
        host.tiebeam(&[
            "rpc",
            "e@127.0.0.1",
            module,
            function,
            args,
            "--cookie",
            "secret",
            "--timeout",
            "120",
        ])
    };
    tiebeam_fuzz::repeat("io:format", 3, |random| {
        let (formats, args): (Vec<_>, Vec<_>) = (0..100).map(|_| directive(random)).unzip();
        let format_all = |module| {
            let args = format!(
                "[fun {module}:format/2, [{}], [{}]]",
                formats.join(","),
                args.join(",")
            );
            let output = rpc("lists", "zipwith", &args);
            assert!(output.status.success(), "{output:?}");
            stdout(&output).to_string()
        };
        let expected: String = from_term(&Term::parse(&format_all("io_lib")).unwrap()).unwrap();
        assert_eq!(
            format_all("io"),
            format!("{expected}[{}]\n", ["ok"; 100].join(","))
        );
    });
    let invalid = rpc("io", "format", r#"["~b", [a]]"#);
    assert!(
        String::from_utf8_lossy(&invalid.stderr).contains("badarg"),
        "{invalid:?}"
    );
}

#[test]
fn unprefixed_elixir_module_gets_a_hint() {
    let host = Host::new();
    let _node = host.node("a@127.0.0.1", &[]);
    let output = host.tiebeam(&[
        "rpc",
        "a@127.0.0.1",
        "Date",
        "utc_today",
        "--cookie",
        "secret",
    ]);
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("try Elixir.Date"),
        "{output:?}"
    );
}
