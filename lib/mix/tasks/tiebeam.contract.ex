defmodule Mix.Tasks.Tiebeam.Contract do
  @shortdoc "Writes the contract files of the project's Rust services"

  @moduledoc """
  Builds the project's [Rust services](services.md), and writes the functions, types and docs of
  each to `contract.config` beside its `Cargo.toml`.

  With that file, compiling runs no executable that is prebuilt, supplied or for another platform.
  Such an executable is checked against the file when it starts. Commit the file: `mix compile`
  keeps it up to date.
  """

  use Mix.Task

  alias Mix.Tiebeam.{Build, ContractFile}
  alias Tiebeam.RustService.Contract

  @recursive true

  @impl true
  def run(arguments) do
    OptionParser.parse!(arguments, strict: [])
    Mix.Task.run("loadpaths")

    with {:error, _diagnostics} <- Mix.Task.run("compile.tiebeam"),
         do: Mix.raise("failed to build the services")

    for service <- Build.services() do
      contract = Contract.read!(Build.executable(service))
      ContractFile.write(ContractFile.path(service.crate), contract)
    end
  end
end
