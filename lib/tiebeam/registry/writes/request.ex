defmodule Tiebeam.Registry.Writes.Request do
  @moduledoc false
  # Requests that change names and groups. The caller validates and encodes them, and the cluster
  # server handles them.

  require Record

  alias Tiebeam.{Codec, Native, Registry, Table}
  alias Tiebeam.Registry.{Name, Scopes}
  alias Tiebeam.Registry.Writes.Backpressure

  Record.defrecord(:request, :registry, [:command, :pid, :policy, :entry, batch?: false])

  @typedoc """
  `command` is a `t:Tiebeam.Native.registry_command/0` whose pid is not encoded yet: see
  `command/1`. `pid` is the process that the server must monitor. `batch?` lets the request wait
  for others: see `Tiebeam.Registry.Writes.Burst`.
  """
  @type t ::
          record(:request,
            command: tuple,
            pid: pid | nil,
            policy: conflict_policy | nil,
            entry: entry | nil,
            batch?: boolean
          )

  @typedoc """
  What a request does to a name: the row to register, the key to unregister, or the key to
  update and its expected metadata. Each begins with the key.
  """
  @type entry ::
          Native.row()
          | {Scopes.key()}
          | {Scopes.key(), {:ok, Registry.metadata()} | :any}

  @type conflict_policy ::
          {Registry.scope(), Registry.name(), Registry.on_conflict(), Registry.resolve(),
           standby_metadata :: Registry.metadata()}

  # Builds a validated request.
  def new(command, scope, name, pid, meta \\ nil, options \\ [])

  def new(:register, scope, name, pid, meta, options) do
    on_conflict = Keyword.get(options, :on_conflict, :notify)
    resolve = Keyword.get(options, :resolve)

    with :ok <- Name.check_scope(scope),
         {:ok, bytes} <- Name.encode(name),
         {:ok, meta_bytes} <- Name.encode_meta(meta) do
      rank = if options[:replace], do: :replace, else: resolve != nil
      command = {:register, scope, bytes, pid, meta_bytes, on_conflict, rank}
      name = Name.normalize(name)
      row = {{scope, name}, pid, meta, node()}
      policy = conflict_policy(row, on_conflict, resolve)

      {:ok,
       request(command: command, pid: pid, policy: policy, entry: row, batch?: rank == :replace)}
    end
  end

  def new(:unregister, scope, name, pid, _meta, _options) do
    with :ok <- Name.check_scope(scope),
         {:ok, bytes} <- Name.encode(name) do
      key = {scope, Name.normalize(name)}
      {:ok, request(command: {:unregister, scope, bytes, pid}, entry: {key})}
    end
  end

  def new(:join, scope, group, pid, meta, _options) do
    with :ok <- Name.check_scope(scope),
         {:ok, bytes} <- Name.encode(group),
         {:ok, meta} <- Name.encode_meta(meta) do
      batch? = not match?(name when elem(name, 0) == :tiebeam, group)
      {:ok, request(command: {:join, scope, bytes, pid, meta}, pid: pid, batch?: batch?)}
    end
  end

  def new(:leave, scope, group, pid, _meta, _options) do
    with :ok <- Name.check_scope(scope),
         {:ok, bytes} <- Name.encode(group),
         do: {:ok, request(command: {:leave, scope, bytes, pid})}
  end

  @doc """
  Returns the core command for a request. The server encodes the pid, because distribution may
  have started since the request was built.
  """
  @spec command(t) :: Native.registry_command()
  def command(request(command: command)) when is_pid(elem(command, 3)),
    do: put_elem(command, 3, Codec.encode(elem(command, 3)))

  def command(request(command: command)), do: command

  @doc "Sets the process that an `:unregister` command applies to. The server does not monitor it."
  @spec put_pid(t, pid) :: t
  def put_pid(request(command: {:unregister, scope, name, _pid}) = request, pid),
    do: request(request, command: {:unregister, scope, name, pid})

  @doc "Makes a registration repeat the replacing one that had this timestamp."
  @spec put_stamp(t, pos_integer) :: t
  def put_stamp(request(command: command) = request, stamp) when elem(command, 0) == :register,
    do: request(request, command: put_elem(command, 6, {:replace, stamp}))

  # Returns the conflict policy that the server stores for a name, or `nil` for the default.
  # A standby has no row, so its policy includes its metadata.
  @spec conflict_policy(Native.row(), Registry.on_conflict(), Registry.resolve()) ::
          conflict_policy | nil
  def conflict_policy(_row, :notify, nil), do: nil

  def conflict_policy({{scope, name}, _pid, meta, _node}, on_conflict, resolve),
    do: {scope, name, on_conflict, resolve, if(on_conflict == :standby, do: meta)}

  @doc """
  Submits a request about a name or group. Those of rings, pools and singletons are neither queued
  nor retried, because their callers must react promptly when the server fails.
  """
  @spec call(Tiebeam.name(), Registry.name(), t, Table.instance() | nil) :: term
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
