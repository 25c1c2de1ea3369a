defmodule Tiebeam.RustService.Channel.Listener do
  @moduledoc false
  # A Unix socket to which a service connects once. It is in a directory that only this OS
  # user can enter, and is removed once the service has connected.

  @type t :: %{socket: port, path: Path.t()}

  # The watermarks are out of reach, so a send never suspends. `Channel` bounds the queue instead.
  @options [
    {:inet_backend, :inet},
    :binary,
    packet: 4,
    active: false,
    high_watermark: 0x7FFFFFFF,
    high_msgq_watermark: 0x7FFFFFFF
  ]

  # The limit on macOS, in bytes.
  @max_path 103

  @doc "Listens, and later sends `{:accepted, path, socket}` to the caller, which then owns it."
  @spec open() :: {:ok, t} | {:error, {:start_failed, String.t()} | {:spawn_failed, atom}}
  def open do
    [tmp | others] = Enum.map(~w(TMPDIR XDG_RUNTIME_DIR RELEASE_TMP), &System.get_env/1)
    [tmp, "/tmp", "/dev/shm" | others] |> Enum.reject(&(&1 in [nil, ""])) |> open([])
  end

  @spec close(t) :: :ok
  def close(%{socket: socket, path: path}) do
    remove(path)
    :gen_tcp.close(socket)
  end

  defp open([], errors) do
    {:error,
     {:start_failed,
      "failed to create a socket in #{errors |> Enum.reverse() |> Enum.join(", ")}; " <>
        "set TMPDIR to a writable directory"}}
  end

  defp open([directory | others], errors) do
    path = Path.join([directory, "tiebeam-" <> random(), random()])

    case listen(path) do
      {:ok, socket} ->
        {listener, owner} = {%{socket: socket, path: path}, self()}
        spawn(fn -> accept(listener, owner) end)
        {:ok, listener}

      {:error, reason} when reason in [:emfile, :enfile, :system_limit] ->
        {:error, {:spawn_failed, reason}}

      {:error, reason} ->
        open(others, ["#{directory} (#{reason})" | errors])
    end
  end

  defp listen(path) when byte_size(path) > @max_path, do: {:error, :enametoolong}

  defp listen(path) do
    with :ok <- File.mkdir(Path.dirname(path)) do
      with :ok <- File.chmod(Path.dirname(path), 0o700),
           {:ok, socket} <- :gen_tcp.listen(0, @options ++ [ifaddr: {:local, path}]) do
        {:ok, socket}
      else
        error ->
          remove(path)
          error
      end
    end
  end

  # Also cleans up if the owner is killed, which closes the listener.
  defp accept(listener, owner) do
    accepted = :gen_tcp.accept(listener.socket)
    close(listener)

    with {:ok, socket} <- accepted,
         :ok <- :gen_tcp.controlling_process(socket, owner),
         do: send(owner, {:accepted, listener.path, socket})
  end

  defp remove(path) do
    File.rm(path)
    File.rmdir(Path.dirname(path))
  end

  defp random, do: Base.encode16(:crypto.strong_rand_bytes(8), case: :lower)
end
