defmodule Tiebeam.Native.Loader do
  @moduledoc false
  # Finds the NIF for `Tiebeam.Native`, and explains why it is not loaded.

  @failure {__MODULE__, :failure}
  @loaded_path {__MODULE__, :loaded_path}
  @rebuild "run `mix deps.compile tiebeam --force`"
  # Not an alias, which would make Mix recompile every module that needs this one at compile time.
  @digest_module :"Elixir.Tiebeam.Native.Digest"

  @doc "Returns the digest that the NIF must have."
  @spec digest :: String.t()
  def digest, do: apply(@digest_module, :value, [])

  @doc """
  Returns the path for `:erlang.load_nif/2`, unless the file is missing. The path stays a charlist,
  because without a UTF-8 locale a conversion to a string changes its non-ASCII bytes.
  """
  @spec find :: {:ok, charlist} | :error
  def find do
    suffix = if match?({:win32, _name}, :os.type()), do: ~c".dll", else: ~c".so"

    case :code.lib_dir(:tiebeam) do
      {:error, :bad_name} ->
        missing("the directory of the application :tiebeam is not in the code path")

      directory ->
        path = :filename.join(directory, ~c"priv/native/tiebeam_nif")

        case :file.read_file_info(path ++ suffix, [:raw]) do
          {:ok, _info} -> {:ok, path}
          {:error, reason} -> missing("#{text(path ++ suffix)}: #{:file.format_error(reason)}")
        end
    end
  end

  defp missing(cause) do
    :persistent_term.put(
      @failure,
      "failed to find Tiebeam's NIF, which clusters and collected handles need (#{cause}). An " <>
        "escript cannot load a NIF, so build a release instead. In a script, list :tiebeam in " <>
        "Mix.install/2. Otherwise set `tiebeam_nif: true` in project/0 of mix.exs, " <>
        "#{@rebuild}, and then build any release again"
    )

    :error
  end

  @doc """
  Returns whether the VM has loaded the NIF from another path. That would be a second library,
  which cannot use the resources of the first.
  """
  @spec moved?(charlist) :: boolean
  def moved?(path), do: :persistent_term.get(@loaded_path, path) != path

  @doc "Records the path of the loaded NIF."
  @spec loaded(charlist) :: :ok
  def loaded(path), do: :persistent_term.put(@loaded_path, path)

  @doc "Returns the result of `@on_load` for a NIF that the VM has refused."
  @spec failed(module, charlist) :: :ok | {:error, String.t()}
  def failed(module, reason) do
    refuse(
      module,
      "#{text(reason)}. If it was built for another platform or for newer system libraries, " <>
        "#{@rebuild} on this system, with TIEBEAM_NIF unset, and then build any release again"
    )
  end

  @doc "Returns the result of `@on_load` for a NIF whose sources do not have this digest."
  @spec other_sources(module, charlist, String.t()) :: :ok | {:error, String.t()}
  def other_sources(module, file, digest) do
    refuse(
      module,
      "#{text(file)} was built from other sources than this version of Tiebeam. Unset " <>
        "TIEBEAM_NIF or rebuild the file that it names, #{@rebuild}, and then build any " <>
        "release again. If you have edited the Hex package, also set TIEBEAM_BUILD=1. To load " <>
        "a NIF that you have patched elsewhere, build it with TIEBEAM_NIF_DIGEST=#{digest}"
    )
  end

  @doc "Returns the result of `@on_load` in a VM that has loaded another NIF."
  @spec replaced(module) :: :ok | {:error, String.t()}
  def replaced(module),
    do: refuse(module, "this VM has loaded another build or copy of it; restart the VM")

  # After an error, callers would only see an `UndefinedFunctionError`, so the module loads and
  # its functions raise. But a release must not boot with a broken NIF, and a reload must keep the
  # running one.
  defp refuse(module, reason) do
    message = "failed to load Tiebeam's NIF: " <> reason

    if :code.get_mode() == :embedded or :erlang.module_loaded(module) do
      # OTP truncates the result when it reports it.
      :logger.error("~ts", [message])
      {:error, message}
    else
      :persistent_term.put(@failure, message)
    end
  end

  @doc "Returns the exception for a call of a NIF that is not loaded."
  @spec exception :: Exception.t()
  def exception, do: RuntimeError.exception(:persistent_term.get(@failure))

  # The system's messages are lists of bytes, and so are paths without a UTF-8 locale.
  defp text(characters) do
    bytes = :unicode.characters_to_binary(characters, :unicode, :latin1)
    if is_binary(bytes) and String.valid?(bytes), do: bytes, else: List.to_string(characters)
  end
end
