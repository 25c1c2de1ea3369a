defmodule Mix.Tiebeam.ServiceModule do
  @moduledoc false
  # Keeps a service up to date from within the Elixir compiler, because Phoenix's code reloader
  # skips compilers that it does not know. Cargo runs only if a source has changed.

  alias Mix.Tiebeam.{Build, ContractFile, Diagnostics, Origin, Project, Release, Target}
  alias Tiebeam.RustService.{Contract, Definition, Executable}

  @type digest :: {contract :: integer, code :: [binary]}

  @doc "Completes the definition of a module that is being compiled, and reads its contract."
  @spec prepare!(Definition.t(), keyword) :: {Definition.t(), Contract.t()}
  def prepare!(definition, options) do
    release_path =
      if definition.executable && in_project?(definition),
        do: Release.prebuilt_path(definition.module, to_string(options[:executable]))

    library? = in_project?(definition) and Project.dependency?()
    definition = %{definition | release_path: release_path, library?: library?}

    with {:error, [first | _] = errors} <- update(definition) do
      raise CompileError,
        file: first.file,
        line: with({line, _column} <- first.position, do: line),
        description: Enum.map_join(errors, "\n\n", & &1.message)
    end

    case contract(definition) do
      {:ok, contract, signatures} ->
        {%{definition | name: contract.name, signatures: signatures}, contract}

      {:error, message} ->
        raise ArgumentError, message
    end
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
      contract_changed?(definition, contract)
  end

  def recompile?(_definition, _digest_of_earlier_version), do: true

  @doc "Returns the path of the executable at compile time."
  @spec executable(Definition.t()) :: Path.t()
  def executable(definition),
    do: definition.executable || Executable.path(definition, Mix.Project.app_path())

  defp contract_changed?(definition, digest) do
    case contract(definition) do
      {:ok, contract, _signatures} -> Contract.digest(contract) != digest
      {:error, _message} -> true
    end
  end

  # An executable that Mix has just built for this machine is the authority, and updates the file.
  # Any other is checked against the file's signatures when it starts.
  defp contract(definition) do
    service = in_project?(definition) && service(definition)
    file = ContractFile.path(if service, do: service.crate, else: "native/#{definition.crate}")
    file? = in_project?(definition) and File.exists?(file)

    native? =
      service && !definition.executable && not Target.cross?() &&
        match?({:source, _cause}, Origin.of(service))

    case if(native? || not file?, do: Contract.read(executable(definition))) do
      {:ok, contract} ->
        if file? and not Project.dependency?(), do: ContractFile.write(file, contract)
        {:ok, contract, nil}

      {:error, message} when not file? ->
        {:error,
         "#{message}\nTo compile without running it, run `mix tiebeam.contract` in a build for " <>
           "this machine, and keep the file that it writes"}

      _unread ->
        with {:ok, contract} <- ContractFile.read(file),
             do: {:ok, contract, Contract.signatures(contract)}
    end
  end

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
