defmodule Tiebeam.Registry.Request do
  @moduledoc false
  # Requests that change names and groups. The caller validates and encodes them, and the cluster
  # server handles them.

  alias Tiebeam.{Codec, Native, Registry, Table}
  alias Tiebeam.Registry.{Backpressure, Name}

  @type conflict_policy ::
          {Registry.scope(), Registry.name(), Registry.on_conflict(), Registry.resolve()}

  # Builds a validated request, with everything encoded except the pid: see `command/1`. In a
  # request about a name, the last element is the resulting table row, or its key.
  def new(command, scope, name, pid, meta \\ nil, options \\ [])

  def new(:register, scope, name, pid, meta, options) do
    on_conflict = Keyword.get(options, :on_conflict, :notify)
    resolve = Keyword.get(options, :resolve)

    with :ok <- Name.check_scope(scope),
         {:ok, bytes} <- Name.encode(name),
         {:ok, meta_bytes} <- Name.encode_meta(meta) do
      command = {:register, scope, bytes, pid, meta_bytes, on_conflict, resolve != nil}
      name = Name.normalize(name)
      policy = conflict_policy(scope, name, on_conflict, resolve)
      {:ok, {:registry, command, pid, policy, {{scope, name}, pid, meta, node()}}}
    end
  end

  def new(:unregister, scope, name, pid, _meta, _options) do
    with :ok <- Name.check_scope(scope),
         {:ok, bytes} <- Name.encode(name),
         do:
           {:ok,
            {:registry, {:unregister, scope, bytes, pid}, nil, nil,
             {{scope, Name.normalize(name)}}}}
  end

  def new(:join, scope, group, pid, meta, _options) do
    with :ok <- Name.check_scope(scope),
         {:ok, bytes} <- Name.encode(group),
         {:ok, meta} <- Name.encode_meta(meta),
         do: {:ok, {:registry, {:join, scope, bytes, pid, meta}, pid, nil, nil}}
  end

  def new(:leave, scope, group, pid, _meta, _options) do
    with :ok <- Name.check_scope(scope),
         {:ok, bytes} <- Name.encode(group),
         do: {:ok, {:registry, {:leave, scope, bytes, pid}, nil, nil, nil}}
  end

  @doc """
  Returns the core command for a request. The server encodes the pid, because distribution may
  have started since the request was built.
  """
  @spec command(request :: tuple) :: Native.registry_command()
  def command({:registry, command, _pid, _policy, _entry}) when is_pid(elem(command, 3)),
    do: put_elem(command, 3, Codec.encode(elem(command, 3)))

  def command({:registry, command, _pid, _policy, _entry}), do: command

  # Returns the conflict policy that the server stores for a name, or `nil` for the default.
  @spec conflict_policy(
          Registry.scope(),
          Registry.name(),
          Registry.on_conflict(),
          Registry.resolve()
        ) ::
          conflict_policy | nil
  def conflict_policy(_scope, _name, :notify, nil), do: nil
  def conflict_policy(scope, name, on_conflict, resolve), do: {scope, name, on_conflict, resolve}

  @doc """
  Submits a request about a name or group. Those of rings, pools and singletons are neither queued
  nor retried, because their callers must react promptly when the server fails.
  """
  @spec call(Tiebeam.name(), Registry.name(), request :: tuple, Table.instance() | nil) :: term
  def call(cluster, name, request, instance \\ nil)

  def call(cluster, name, request, nil) when elem(name, 0) == :tiebeam,
    do: GenServer.call(Table.process(cluster), request)

  def call(cluster, _name, request, instance),
    do: Backpressure.call(cluster, request, instance: instance)

  def check_local(pid) when node(pid) == node(), do: :ok
  def check_local(pid), do: {:error, {:not_local, pid, node(pid)}}

  def check_alive(pid) when pid == self(), do: :ok

  def check_alive(pid) do
    with :ok <- check_local(pid), do: if(Process.alive?(pid), do: :ok, else: {:error, :noproc})
  end
end
