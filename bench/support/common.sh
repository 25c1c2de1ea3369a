# Sourced by each `run` script. All scripts run in the project root.
set -eu
target=${CARGO_TARGET_DIR:-$PWD/target}
programs=$target/bench/release
scratch=

# The environment variables that the benchmarks read. An empty one counts as unset.
settings="BEFORE CALLERS COUNT ETCD GROUP HORDE MILLISECONDS NODES PARTS PROCESS_HUB PROGRAM RA
    ROUNDS SIZES SUBJECTS SYN"
for setting in $settings; do
    [ -n "$(printenv "$setting")" ] || unset "$setting"
done

# Runs a cargo command in the benchmarks' workspace, with Tiebeam's locked dependency versions.
bench_cargo() {
    [ bench/Cargo.lock -nt Cargo.lock ] || cp Cargo.lock bench/Cargo.lock
    (cd bench && CARGO_TARGET_DIR=$target/bench cargo --quiet "$@")
}

build() { bench_cargo build --release "$@"; }

# Builds the CLI as for a release, and sets `cli`.
build_cli() {
    cargo build --quiet --profile compact --locked -p tiebeam
    cli=$target/compact/tiebeam
}

# Runs one of the programs that start `dist_bench` on BEAM nodes.
run_with_beam_nodes() {
    program=$1
    shift
    build --bin "$program"
    erlc -o "$programs" bench/messages/dist/dist_bench.erl
    exec "$programs/$program" "$@" --ebin "$programs"
}

# Starts a private epmd below the ephemeral port range. On exit, stops it and removes `scratch`.
start_epmd() {
    export ERL_EPMD_PORT=$((10000 + $$ % 10000))
    epmd -address 127.0.0.1 -port "$ERL_EPMD_PORT" &
    epmd=$!
    trap 'kill $epmd 2>/dev/null || true; [ -z "$scratch" ] || rm -rf "$scratch"' EXIT
    trap 'exit 130' INT TERM
}

# Compiles the package, and exports the code paths for the nodes of an Erlang harness.
export_code_paths() {
    mix compile >/dev/null
    elixir=$(elixir -e 'IO.write(Path.dirname(:code.lib_dir(:elixir)))')
    export ELIXIR_PATHS="$elixir/elixir/ebin:$elixir/logger/ebin"
    export TIEBEAM_PATHS="$ELIXIR_PATHS:${MIX_BUILD_ROOT:-$PWD/_build}/${MIX_ENV:-dev}/lib/tiebeam/ebin"
}

# Runs an Elixir script on a hidden node, which does not join the cluster under test.
run_script() {
    mix compile >/dev/null
    start_epmd
    elixir --name "bench$$@127.0.0.1" --hidden --cookie bench --erl "-kernel connect_all false" \
        -S mix run --no-start "$1"
}
