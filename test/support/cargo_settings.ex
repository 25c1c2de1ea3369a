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
