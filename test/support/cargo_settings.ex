defmodule Support.CargoSettings do
  @moduledoc "Settings of Cargo that move its files or change its output."

  import Support.ServiceProject, only: [write: 3, select_target: 2]

  alias Support.UserShell

  @doc "Returns the settings that `put/2` knows."
  def names do
    ~w(default build_dir_variable build_dir_file target_dir_variable target_dir_file enclosing_dir
       targets dep_info progress verbose quiet wrappers)a
  end

  @doc "Applies a setting in and below a directory. Returns the variables for it."
  def put(:default, _dir), do: []
  def put(:target_dir_variable, _dir), do: [{"CARGO_BUILD_TARGET_DIR", ~s(out "é")}]
  def put(:enclosing_dir, dir), do: [{"CARGO_TARGET_DIR", dir}]
  def put(:target_dir_file, dir), do: configure(dir, ~s(build.target-dir = "out"))
  def put(:dep_info, dir), do: configure(dir, ~s(build.dep-info-basedir = "."))
  def put(:verbose, dir), do: configure(dir, ~s(term = { verbose = true, color = "always" }))
  def put(:quiet, _dir), do: [{"CARGO_TERM_QUIET", "true"}]

  def put(:build_dir_variable, dir),
    do: [{"CARGO_BUILD_BUILD_DIR", Path.join(dir, "cache/{workspace-path-hash}")}]

  def put(:build_dir_file, dir),
    do: select_target(dir, :variable) ++ configure(dir, ~s(build.build-dir = "cache"))

  def put(:targets, dir),
    do:
      configure(
        dir,
        ~s(build = { target = ["host-tuple"], build-dir = "out/build", target-dir = "out" })
      )

  def put(:progress, dir),
    do: configure(dir, ~s(term.progress = { when = "always", width = 80 }))

  # Both print incomplete lines, and Cargo's does so in the middle of each message.
  def put(:wrappers, dir) do
    bin = Path.join(dir, "wrappers")
    UserShell.program(bin, "rustc-wrapper", ~s(printf '{"log":' >&2\nexec "$@"))

    UserShell.program(bin, "cargo", """
    printf 'wrapper 0.1.0: '
    output=$('#{System.find_executable("cargo")}' "$@") || exit
    printf '%s\\n' "$output" | while IFS= read -r line; do
      printf '%s' "${line%%,*}"
      printf '.' >&2
      printf '%s\\n' "${line#"${line%%,*}"}"
    done
    """)

    [{"PATH", "#{bin}:#{System.get_env("PATH")}"}, {"RUSTC_WRAPPER", "#{bin}/rustc-wrapper"}]
  end

  @doc "Returns the ways to configure the compiler, which `compiler/2` knows."
  def compilers, do: ~w(variables file sccache)a

  @doc "Returns why a way to configure the compiler cannot be tested, or `false`."
  def skip(:sccache), do: System.find_executable("sccache") == nil and "needs sccache"
  def skip(_way), do: false

  @doc """
  Configures wrappers and flags in and below a directory. Returns the variables for them, and the
  names that the build must see as `cfg`.
  """
  def compiler(:variables, dir) do
    {outer, _inner} = strict_wrappers(dir)
    {[{"RUSTC_WRAPPER", outer}, {"RUSTFLAGS", "--cfg flags"}], ~w(outer flags)}
  end

  def compiler(:file, dir) do
    {_outer, inner} = strict_wrappers(dir)
    toml = ~s([build]\nrustc-workspace-wrapper = "#{inner}"\nrustflags = ["--cfg", "flags"])
    {configure(dir, toml), ~w(inner flags)}
  end

  def compiler(:sccache, dir) do
    server = [
      {"SCCACHE_DIR", Path.join(dir, "sccache")},
      {"SCCACHE_SERVER_PORT", "#{Support.Net.free_port()}"}
    ]

    ExUnit.Callbacks.on_exit(fn ->
      System.cmd("sccache", ["--stop-server"], env: server, stderr_to_stdout: true)
    end)

    {[{"RUSTC_WRAPPER", System.find_executable("sccache")} | server], []}
  end

  # Like a compiler cache, they accept only a compiler that they know.
  defp strict_wrappers(dir) do
    for name <- ~w(outer inner) do
      UserShell.program(Path.join(dir, "wrappers"), name, """
      [ "${1##*/}" = rustc ] || exit 9
      exec "$@" --cfg #{name}
      """)
    end

    {Path.join(dir, "wrappers/outer"), Path.join(dir, "wrappers/inner")}
  end

  @doc "Returns Rust code that compiles only with these `cfg` names."
  def require_cfg(names),
    do: Enum.map_join(names, &~s|#[cfg(not(#{&1}))]\ncompile_error!("no #{&1}");\n|)

  @doc "Returns directories with a Cargo whose `clean` does not work, each with Mix's message."
  def broken_cleans(dir) do
    for {status, message} <- [{101, "cargo clean failed: refused"}, {0, "did not remove"}] do
      programs = Path.join(dir, "clean#{status}")

      UserShell.program(programs, "cargo", """
      [ "$1" = clean ] || exec '#{System.find_executable("cargo")}' "$@"
      echo refused >&2
      exit #{status}
      """)

      {programs, message}
    end
  end

  defp configure(dir, toml) do
    write(dir, ".cargo/config.toml", toml)
    []
  end
end
