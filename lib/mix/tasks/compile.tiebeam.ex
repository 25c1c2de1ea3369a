defmodule Mix.Tasks.Compile.Tiebeam do
  @shortdoc "Builds the project's Rust services"

  @moduledoc """
  Builds the project's [Rust services](services.md) with Cargo.

      def project do
        [
          compilers: [:tiebeam] ++ Mix.compilers(),
          tiebeam_services: [:billing, search: [cargo_args: ["--features", "simd"]]]
        ]
      end

  Each executable is copied to `priv/native`, so releases include it. A service that is running in
  this VM is restarted if its executable has changed.

  The compiler also maintains the link `.tiebeam` in each crate. It points to the Tiebeam
  dependency, so the crate always uses the same version as the Elixir code.

  ## Options of a service

  - `:path` - the directory of the crate. Default: `"native/<name>"`.
  - `:profile` - the Cargo profile. Default: `"release"` if `Mix.env/0` is `:prod`, else `"dev"`.
  - `:cargo_args` - further arguments for `cargo build`. Default: `[]`.
  """

  use Mix.Task.Compiler

  alias Mix.Tiebeam.Cargo
  alias Tiebeam.RustService.{Definition, Server}

  @recursive true

  @impl true
  def run(_args) do
    results = Enum.map(services(), &compile/1)

    case for {:error, diagnostic} <- results, do: diagnostic do
      [] -> {if(:ok in results, do: :ok, else: :noop), []}
      diagnostics -> {:error, diagnostics}
    end
  end

  @impl true
  def clean, do: Enum.each(services(), &File.rm(destination(&1)))

  defp services do
    for entry <- Mix.Project.config()[:tiebeam_services] || [] do
      {name, options} = if is_tuple(entry), do: entry, else: {entry, []}
      profile = if Mix.env() == :prod, do: "release", else: "dev"
      defaults = [path: "native/#{name}", profile: profile, cargo_args: []]
      options |> Tiebeam.Arguments.options!(defaults) |> Map.put(:name, name)
    end
  end

  defp compile(service) do
    case Cargo.build(service.path, service.name, [
           "--profile",
           "#{service.profile}" | service.cargo_args
         ]) do
      {:ok, executable} ->
        install(File.read!(executable), destination(service))

      {:error, reason} ->
        message = "failed to build the service #{service.name}: #{reason}"
        Mix.shell().error(message)

        {:error,
         %Mix.Task.Compiler.Diagnostic{
           compiler_name: "tiebeam",
           file: Path.expand("Cargo.toml", service.path),
           message: message,
           position: 0,
           severity: :error
         }}
    end
  end

  defp install(bytes, destination) do
    if File.read(destination) == {:ok, bytes} do
      :noop
    else
      # The old file may be running, so it is replaced, not overwritten.
      temporary = "#{destination}.#{System.pid()}"
      File.mkdir_p!(Path.dirname(destination))
      File.write!(temporary, bytes)
      File.chmod!(temporary, 0o755)
      File.rename!(temporary, destination)
      Enum.each(Server.running(destination), &restart/1)
    end
  end

  defp restart(service) do
    Mix.shell().info("Restarting #{inspect(service)}")

    with {:error, reason} <- Server.restart(service),
         do: Mix.shell().error("failed to restart #{inspect(service)}: #{inspect(reason)}")
  end

  defp destination(service), do: Path.join(Mix.Project.app_path(), Definition.path(service.name))
end
