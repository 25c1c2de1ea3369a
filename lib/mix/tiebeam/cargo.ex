defmodule Mix.Tiebeam.Cargo do
  @moduledoc false
  # Runs Cargo for a service's crate. Cargo runs at every compilation, because only it knows
  # whether the crate is stale.

  alias Tiebeam.Discovery.JSON

  @doc "Builds the executable `name`, shows Cargo's progress, and returns the executable's path."
  @spec build(Path.t(), atom, [String.t()]) :: {:ok, Path.t()} | {:error, String.t()}
  def build(crate, name, arguments) do
    cargo = System.find_executable("cargo")

    cond do
      cargo == nil ->
        {:error, "cargo is not in PATH; install Rust from https://rustup.rs"}

      not File.regular?(Path.join(crate, "Cargo.toml")) ->
        {:error, "#{crate}/Cargo.toml does not exist; check :tiebeam_services in mix.exs"}

      true ->
        link_tiebeam(crate)
        color = if IO.ANSI.enabled?(), do: "always", else: "never"

        arguments =
          ~w(build --bin #{name} --color #{color} --message-format json-render-diagnostics) ++
            arguments

        options = [
          :binary,
          :exit_status,
          :stderr_to_stdout,
          line: 65_536,
          cd: crate,
          args: arguments
        ]

        follow(Port.open({:spawn_executable, cargo}, options), "", nil)
    end
  end

  @doc "Points the crate's link `.tiebeam` at the Tiebeam dependency, wherever Mix has put it."
  @spec link_tiebeam(Path.t()) :: :ok
  def link_tiebeam(crate) do
    link = Path.join(crate, ".tiebeam")

    package =
      Mix.Project.deps_paths()[:tiebeam] ||
        Mix.raise("tiebeam is not a dependency of this project")

    if File.read_link(link) != {:ok, package} do
      # A copy of the project may have turned the link into a directory. A link is not followed.
      File.rm_rf!(link)
      File.ln_s!(package, link)
    end

    :ok
  end

  defp follow(port, partial, executable) do
    receive do
      {^port, {:data, {:noeol, part}}} ->
        follow(port, partial <> part, executable)

      {^port, {:data, {:eol, rest}}} ->
        follow(port, "", handle_line(partial <> rest) || executable)

      {^port, {:exit_status, 0}} when executable != nil ->
        {:ok, executable}

      {^port, {:exit_status, status}} ->
        {:error, "cargo exited with status #{status}; see its output above"}
    end
  end

  # JSON messages name the built files, whose location depends on Cargo's configuration.
  defp handle_line(~s({"reason":) <> _ = message) do
    with true <- String.contains?(message, ~s("executable":")),
         {:ok, %{"executable" => executable}} <- JSON.decode(message),
         do: executable
  end

  # Cargo prints "Finished" even if it had nothing to do.
  defp handle_line(line) do
    unless Tiebeam.Command.Level.strip_colors(line) =~ ~r/^ +Finished /,
      do: Mix.shell().info(line)

    nil
  end
end
