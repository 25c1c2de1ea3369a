defmodule Mix.Tiebeam.Prebuilt do
  @moduledoc false
  # Selects and fetches the prebuilt NIF, or the prebuilt executable of a service.
  #
  # A published package contains `prebuilt.config`, written by `bin/release`, with the release URL
  # and each library's name and SHA-256. A file with a different checksum is rejected, whatever
  # its source. A Git checkout has no `prebuilt.config`, because it may be newer than any release.
  # `mix tiebeam.checksum` writes the same list for a service.
  #
  # The name and the checksum are those of the uncompressed file. If it is published as `NAME.gz`,
  # the list also has `{:gzip, name, sha256}`, so that nothing unverified is decompressed.

  alias Mix.Tiebeam.Download

  defstruct [:subject, :name, :sha256, :gzip_sha256, :address]

  @doc """
  Finds the file for a system. Returns `{:ok, prebuilt}`, `{:none, reason}`, or `:source` if there
  is no list or `TIEBEAM_BUILD` is set. `subject` names the file in messages.
  """
  def find(list, system, subject) do
    case variable("TIEBEAM_BUILD") in ["", "0", "false"] && :file.consult(list) do
      {:ok, terms} ->
        {:address, address} = List.keyfind(terms, :address, 0)

        case Enum.find_value(terms, &match(&1, system)) do
          {name, sha256} ->
            prebuilt = %__MODULE__{subject: subject, name: name, sha256: sha256, address: address}
            gzip_sha256 = List.first(for {:gzip, ^name, sha256} <- terms, do: sha256)
            check_glibc(%{prebuilt | gzip_sha256: gzip_sha256}, terms, system)

          nil ->
            {:none, "no prebuilt #{subject} for #{describe(system)} in this release"}
        end

      false ->
        :source

      {:error, :enoent} ->
        unless Mix.Project.config()[:build_scm] in [Mix.SCM.Path, Mix.SCM.Git],
          do: Mix.shell().info("tiebeam: " <> missing_list(list, subject))

        :source

      {:error, reason} ->
        Mix.raise(
          "tiebeam: failed to read #{list}: #{:file.format_error(reason)}; fetch the package again"
        )
    end
  end

  @doc "Explains why a package that lacks its list gets no prebuilt file."
  def missing_list(list, subject) do
    "the package #{Mix.Project.config()[:app]} lacks its checksum file " <>
      "#{Path.relative_to_cwd(list)}, so the prebuilt #{subject} cannot be used"
  end

  defp match({:library, target, nif, name, sha256}, %{target: target} = system),
    do: if(loads?(nif, system.nif), do: {name, sha256})

  defp match({:executable, target, name, sha256}, %{target: target}), do: {name, sha256}
  defp match(_entry, _system), do: nil

  defp check_glibc(prebuilt, terms, system) do
    with {:glibc, _name, minimum} <-
           Enum.find(terms, &match?({:glibc, name, _} when name == prebuilt.name, &1)),
         installed when installed != nil and installed < minimum <- system[:glibc] do
      {:none,
       "the prebuilt #{prebuilt.subject} needs glibc #{Enum.join(minimum, ".")} and this system has " <>
         "#{Enum.join(installed, ".")}"}
    else
      _compatible -> {:ok, prebuilt}
    end
  end

  @doc "Returns whether the bytes match the published checksum."
  def checksum_valid?(prebuilt, bytes), do: sha256(bytes) == prebuilt.sha256

  defp sha256(bytes), do: Base.encode16(:crypto.hash(:sha256, bytes), case: :lower)

  @doc """
  Describes a published file, which is compressed if its name ends in `.gz`. Returns the name and
  the checksum of its content, and its further entries for the list.
  """
  def entries(file, bytes) do
    case Path.basename(file, ".gz") do
      ^file ->
        {file, sha256(bytes), minimum_glibc(file, bytes)}

      name ->
        content = gunzip!(file, bytes)
        {name, sha256(content), [{:gzip, name, sha256(bytes)} | minimum_glibc(name, content)]}
    end
  end

  defp gunzip!(file, bytes) do
    :zlib.gunzip(bytes)
  rescue
    ErlangError -> Mix.raise("tiebeam: failed to decompress #{file}; create it with gzip")
  end

  # The newest glibc symbol version that a file needs.
  defp minimum_glibc(name, bytes) do
    versions =
      for version <- Regex.scan(~r/\0GLIBC_(\d+)\.(\d+)/, bytes, capture: :all_but_first),
          do: Enum.map(version, &String.to_integer/1)

    if versions == [], do: [], else: [{:glibc, name, Enum.max(versions)}]
  end

  @doc "Returns the verified content: from the cache, `TIEBEAM_NIF_FROM` or the release URL."
  def fetch(%{name: name} = prebuilt) do
    from = location("TIEBEAM_NIF_FROM") || prebuilt.address
    files = if prebuilt.gzip_sha256, do: [name <> ".gz", name], else: [name]

    with nil <- Enum.find_value(files, &cached(prebuilt, &1)),
         {:ok, file, bytes} <- get(from, files, prebuilt.subject) do
      if content = verify(prebuilt, file, bytes) do
        if url?(from), do: cache(cache_dir(), file, bytes)
        {:ok, content}
      else
        {:error,
         "tiebeam: SHA-256 mismatch: #{redact_credentials(join(from, file))} is not " <>
           "the file that was published with this package. #{remedy()}"}
      end
    else
      {:error, message} -> {:error, "#{message}. #{remedy()}"}
      content -> {:ok, content}
    end
  end

  defp verify(%{name: file} = prebuilt, file, bytes),
    do: if(checksum_valid?(prebuilt, bytes), do: bytes)

  defp verify(prebuilt, file, bytes) do
    if sha256(bytes) == prebuilt.gzip_sha256,
      do: verify(prebuilt, prebuilt.name, gunzip!(file, bytes))
  end

  defp cached(prebuilt, file) do
    case cache_dir() && File.read(Path.join(cache_dir(), file)) do
      {:ok, bytes} -> verify(prebuilt, file, bytes)
      _missing -> nil
    end
  end

  # A reader that meets a partial file finds a wrong checksum, and downloads it again.
  defp cache(nil, _file, _bytes), do: :ok

  defp cache(dir, file, bytes) do
    result = with :ok <- File.mkdir_p(dir), do: File.write(Path.join(dir, file), bytes)

    with {:error, reason} <- result,
         do: Mix.shell().info("tiebeam: failed to cache #{file} in #{dir}: #{reason}")
  end

  defp cache_dir do
    cond do
      (dir = System.get_env("XDG_CACHE_HOME", "")) != "" -> Path.join(dir, "tiebeam")
      System.get_env("HOME") -> :filename.basedir(:user_cache, "tiebeam")
      true -> nil
    end
  end

  @doc "Reads the first of `files` that a directory or URL has, without verifying it."
  def get(from, [file | others], subject) do
    location = join(from, file)
    redacted = redact_credentials(location)
    Mix.shell().info("tiebeam: fetching the #{subject} from #{redacted}")

    case if(url?(from), do: Download.get(location), else: read(location)) do
      {:ok, bytes} -> {:ok, file, bytes}
      {:not_found, _reason} when others != [] -> get(from, others, subject)
      {_error, reason} -> {:error, "tiebeam: failed to fetch #{redacted}: #{reason}"}
    end
  end

  @doc """
  Returns the path or URL in a variable, or `nil` if it is unset or empty.

  Relative paths refer to the directory where Mix was started, but Mix compiles a dependency in
  another. Only the shell's `PWD` still has the original.
  """
  def location(name) do
    case variable(name) do
      "" -> nil
      value -> if url?(value), do: value, else: Path.expand(value, System.get_env("PWD", "."))
    end
  end

  # Drops the quotes and whitespace that env files leave. The NIF has this rule, but is not built.
  defp variable(name) do
    value = name |> System.get_env("") |> String.trim()
    value |> String.replace(~r/\A(["'])(.*)\1\z/s, "\\2") |> String.trim()
  end

  defp url?(location), do: location =~ ~r{^https?://}i
  defp join(from, name), do: "#{String.trim_trailing(from, "/")}/#{name}"

  # Keep mirror credentials out of build logs.
  defp redact_credentials(location), do: String.replace(location, ~r{^(https?://)[^/]*@}i, "\\1")

  defp remedy do
    "Set TIEBEAM_NIF_FROM to a directory or URL that has the file, or set TIEBEAM_BUILD=1 " <>
      "to build it with Rust."
  end

  # A VM loads libraries for its own NIF version and for earlier ones of the same major version.
  defp loads?(library, vm) do
    [[major, minor], [vm_major, vm_minor]] =
      for version <- [library, vm],
          do: version |> String.split(".") |> Enum.map(&String.to_integer/1)

    major == vm_major and minor <= vm_minor
  end

  defp describe(%{target: nil}), do: to_string(:erlang.system_info(:system_architecture))
  defp describe(%{target: target, nif: nif}), do: "#{target} with NIF version #{nif}"
  defp describe(%{target: target}), do: target

  defp read(location) do
    with {:error, reason} <- File.read(location),
         do: {if(reason == :enoent, do: :not_found, else: :error), :file.format_error(reason)}
  end
end
