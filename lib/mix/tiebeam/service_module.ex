defmodule Mix.Tiebeam.ServiceModule do
  @moduledoc false
  # Keeps a service up to date from within the Elixir compiler, because Phoenix's code reloader
  # skips compilers that it does not know. Cargo runs only if a source has changed.

  alias Mix.Tiebeam.{Build, Diagnostics, Release}
  alias Tiebeam.RustService.{Contract, Definition, Executable}

  @type digest :: {contract :: integer, code :: [binary]}

  @doc "Completes the definition of a module that is being compiled, and reads its contract."
  @spec prepare!(Definition.t(), keyword) :: {Definition.t(), Contract.t()}
  def prepare!(definition, options) do
    release_path =
      if definition.executable && in_project?(definition),
        do: Release.prebuilt_path(definition.module, to_string(options[:executable]))

    definition = %{definition | release_path: release_path}

    with {:error, [first | _] = errors} <- update(definition) do
      raise CompileError,
        file: first.file,
        line: with({line, _column} <- first.position, do: line),
        description: Enum.map_join(errors, "\n\n", & &1.message)
    end

    contract = Contract.read!(executable(definition))
    {%{definition | name: contract.name}, contract}
  end

  @doc """
  Identifies what a module was compiled against. It covers the Rust code as well as the contract,
  because `mix test --stale` only runs the tests of modules that were compiled again.
  """
  @spec digest(Definition.t(), Contract.t()) :: digest
  def digest(definition, contract), do: {Contract.digest(contract), code_digest(definition)}

  @doc "Returns whether the module must be compiled again, which also reports a failed build."
  @spec recompile?(Definition.t(), digest | term) :: boolean
  def recompile?(definition, {contract, code}) do
    update(definition) != :ok or code_digest(definition) != code or
      Contract.changed?(executable(definition), contract)
  end

  def recompile?(_definition, _digest_of_earlier_version), do: true

  @doc "Returns the path of the executable at compile time."
  @spec executable(Definition.t()) :: Path.t()
  def executable(definition),
    do: definition.executable || Executable.path(definition, Mix.Project.app_path())

  defp code_digest(definition) do
    if service = in_project?(definition) && !definition.executable && service(definition) do
      Enum.sort(for {_path, digest} <- Build.files(service), do: digest)
    else
      for {:ok, bytes} <- [File.read(executable(definition))], do: :erlang.md5(bytes)
    end
  end

  defp in_project?(definition) do
    List.keymember?(Application.started_applications(), :mix, 0) and
      Mix.Project.config()[:app] == definition.otp_app
  end

  defp update(definition) do
    if in_project?(definition) do
      with :ok <- build(definition) do
        Release.stage_prebuilt(definition)
        Build.restart_outdated(definition.module)
        :ok
      end
    else
      :ok
    end
  end

  defp build(definition) do
    if service = service(definition), do: build_exclusively(service), else: :ok
  end

  defp service(definition) do
    if :tiebeam in List.wrap(Mix.Project.config()[:compilers]),
      do: Enum.find(Build.services(), &("#{&1.name}" == "#{definition.crate}"))
  end

  # Modules compile in parallel, and several may share a crate.
  defp build_exclusively(service) do
    lock = {{__MODULE__, service.name}, self()}

    with :aborted <- :global.trans(lock, fn -> build_if_stale(service) end, [node()], 0) do
      Process.sleep(20)
      build_exclusively(service)
    end
  end

  defp build_if_stale(service) do
    case Build.current?(service) || Build.run(service) do
      true -> :ok
      {:error, diagnostics} -> {:error, Enum.filter(diagnostics, &(&1.severity == :error))}
      {_status, warnings} -> Diagnostics.print(warnings)
    end
  end
end
