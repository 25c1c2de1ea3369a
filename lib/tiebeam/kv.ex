defmodule Tiebeam.KV do
  @moduledoc """
  Stores a small set of keys and values that all nodes of a cluster agree on, BEAM or Rust.

      iex> {:ok, revision} = Tiebeam.KV.put(MyApp.Cluster, "user:1", "Alice")
      iex> Tiebeam.KV.get(MyApp.Cluster, "user:1") == {:ok, "Alice", revision}
      true

  Use it for settings and coordination: all data is in the memory of every node that takes part, at most 64 MiB. A key is a binary of at
  most 1,024 bytes, and a value is any term of at most 120 KiB in the external term format. Every change has a revision, which is greater
  than the revisions of all earlier changes, of any key.

  ## Consistency

  Changes are linearizable, and so are reads unless an option says otherwise: each takes effect at one instant between the call and its
  answer, on a majority of the voters. They go to the leader, and need a majority. A change is applied once, even if it is repeated on the
  way.

  - `consistency: :local` reads the data of this node. It never waits and works without a majority, but the data may be old (or missing,
    for a moment after the cluster's server restarted on this node).
  - `min_revision: revision` reads the data of this node as soon as it has reached that revision. With the revision of your own change,
    you read at least that change. No other node is asked.

  ## On a node that does not lead

  Any node accepts a change and forwards it to the leader. With `on_follower: :error`, a node that is not the leader returns
  `{:error, {:not_leader, node}}` instead, without waiting and without a change; `node` is the leader as far as this node knows, or `nil`.
  The node checks this at the start of the call: if another node is elected while the change is under way, the change is forwarded to that
  node.

  The errors are those of `t:Tiebeam.Leader.error/0`. The option `:timeout` of all functions is in milliseconds, by default
  5,000.
  """

  alias Tiebeam.{Arguments, Codec, Leader, Leadership, Table, Telemetry}
  alias Tiebeam.KV.Backup

  @typedoc "A binary of at most 1,024 bytes."
  @type key :: binary

  @typedoc "Any term of at most 120 KiB in the external term format."
  @type value :: term

  @typedoc "The number of a change, greater than those of all earlier changes."
  @type revision :: non_neg_integer

  @typedoc "The reason why there was no change; `{:not_leader, node}` only with the option `on_follower: :error`."
  @type refusal :: {:not_leader, node | nil} | Leader.error()

  @typedoc "The reason why `import/3` failed."
  @type import_error ::
          :invalid_backup | {:unsupported_format, pos_integer} | {:conflict, key} | Leader.error()

  # The number of keys in a page of an answer, as in the core.
  @page 1000

  @doc """
  Sets the value of a key. Linearizable. The option `:on_follower` is explained [above](#module-on-a-node-that-does-not-lead).

      iex> {:ok, first} = Tiebeam.KV.put(MyApp.Cluster, "color", :red)
      iex> {:ok, second} = Tiebeam.KV.put(MyApp.Cluster, "color", :green)
      iex> second > first
      true
  """
  @spec put(Tiebeam.name(), key, value, keyword) :: {:ok, revision} | {:error, refusal}
  def put(cluster, key, value, options \\ []) do
    {key, value} = {key!(key), Leadership.encode(value)}
    write(cluster, :put, key, &{:put, key, value, &1}, :anything, options)
  end

  @doc """
  Sets the value of a key if the key is as expected: it has the given revision, it does not exist (`:absent`), or it has a given value
  (`{:value, term}`). Otherwise returns `{:error, {:differs, revision}}` with the key's revision, 0 if it does not exist: read the key and
  decide again. Linearizable.

      iex> {:ok, revision} = Tiebeam.KV.cas(MyApp.Cluster, "counter", :absent, 1)
      iex> {:ok, second} = Tiebeam.KV.cas(MyApp.Cluster, "counter", revision, 2)
      iex> Tiebeam.KV.cas(MyApp.Cluster, "counter", revision, 3) == {:error, {:differs, second}}
      true
      iex> {:ok, _third} = Tiebeam.KV.cas(MyApp.Cluster, "counter", {:value, 2}, 3)
  """
  @spec cas(Tiebeam.name(), key, expected :: revision | :absent | {:value, value}, value, keyword) ::
          {:ok, revision} | {:error, {:differs, revision} | refusal}
  def cas(cluster, key, expected, value, options \\ []) do
    {key, value} = {key!(key), Leadership.encode(value)}
    write(cluster, :cas, key, &{:put, key, value, &1}, expect!(expected), options)
  end

  @doc """
  Removes a key. A missing key is no error. The option `:expect` is like the third argument of `cas/5`. Linearizable.

  The returned revision is that of the removal, for `:min_revision`.

      iex> {:ok, _} = Tiebeam.KV.put(MyApp.Cluster, "gone", 1)
      iex> {:ok, revision} = Tiebeam.KV.delete(MyApp.Cluster, "gone")
      iex> Tiebeam.KV.get(MyApp.Cluster, "gone", min_revision: revision)
      :not_found
  """
  @spec delete(Tiebeam.name(), key, keyword) ::
          {:ok, revision} | {:error, {:differs, revision} | refusal}
  def delete(cluster, key, options \\ []) do
    key = key!(key)
    {expect, options} = Keyword.pop(options, :expect)
    expect = if expect == nil, do: :anything, else: expect!(expect)
    write(cluster, :delete, key, &{:delete, key, &1}, expect, options)
  end

  defp key!(key) when is_binary(key), do: key

  defp key!(key) do
    raise ArgumentError,
          "a key of Tiebeam.KV is a binary, such as \"user:1\"; got: #{inspect(key)}"
  end

  defp expect!(:absent), do: {:revision, 0}
  defp expect!({:value, value}), do: {:value, Leadership.encode(value)}

  defp expect!(revision) do
    if Arguments.revision?(revision) do
      {:revision, revision}
    else
      raise ArgumentError,
            "expected a revision, :absent or {:value, term} to be expected of the key, got: #{inspect(revision)}"
    end
  end

  # `command` makes the command from what is expected of the key.
  defp write(cluster, operation, key, command, expect, options) do
    options = Arguments.options!(options, timeout: Leadership.timeout(), on_follower: :forward)
    until = now() + options.timeout

    span(cluster, operation, key, fn ->
      with :ok <- here(cluster, options.on_follower),
           do: change(cluster, key, command, expect, expect, until)
    end)
  end

  # The group compares values by their bytes, but equal terms may have different ones: each node writes the keys of a map in an order of its
  # own. So if the bytes differ, the terms are compared here, and the change is asked for again under the revision of the equal one.
  defp change(cluster, key, command, condition, expect, until) do
    with {:error, {:differs, revision}} <-
           Leadership.change(cluster, command.(condition), left(until)),
         {:equal, revision} <- compare(cluster, key, expect, revision, until),
         do: change(cluster, key, command, {:revision, revision}, expect, until)
  end

  defp compare(cluster, key, {:value, expected}, revision, until) when revision > 0 do
    case Leadership.ask(cluster, {:get, key, {:at_least, revision}}, left(until)) do
      {:value, {revision, found}} ->
        if Codec.decode(found) === Codec.decode(expected),
          do: {:equal, revision},
          else: {:error, {:differs, revision}}

      {:value, nil} ->
        {:error, {:differs, 0}}

      other ->
        Leadership.error(other)
    end
  end

  defp compare(_cluster, _key, _expect, revision, _until), do: {:error, {:differs, revision}}

  # A call that asks the group several times does all of it within its timeout.
  defp left(until), do: max(until - now(), 0)
  defp now, do: System.monotonic_time(:millisecond)

  defp span(cluster, operation, key, request),
    do:
      Telemetry.span(
        [:kv, :request],
        %{cluster: cluster, operation: operation, key: key},
        request
      )

  defp here(_cluster, :forward), do: :ok

  defp here(cluster, :error) do
    case Table.Raft.leader(cluster) do
      {leader, _term} when leader == node() -> :ok
      {leader, _term} -> {:error, {:not_leader, leader}}
    end
  end

  @doc """
  Returns the value of a key, and its revision. Linearizable; the options `:consistency` and `:min_revision` are explained
  [above](#module-consistency).

  Raises `ArgumentError` for a value that is no valid term, or that has atoms for which this node has no room.

      iex> Tiebeam.KV.get(MyApp.Cluster, "nothing")
      :not_found
      iex> {:ok, revision} = Tiebeam.KV.put(MyApp.Cluster, "seen", %{at: 1})
      iex> Tiebeam.KV.get(MyApp.Cluster, "seen", min_revision: revision)
      {:ok, %{at: 1}, revision}
      iex> Tiebeam.KV.get(MyApp.Cluster, "seen", consistency: :local)
      {:ok, %{at: 1}, revision}
  """
  @spec get(Tiebeam.name(), key, keyword) ::
          {:ok, value, revision} | :not_found | {:error, Leader.error()}
  def get(cluster, key, options \\ []) do
    key = key!(key)
    {read, timeout} = read!(options)

    if read == :local do
      case :ets.lookup(Table.agreed_of(cluster), {:key, key}) do
        [{_key, revision, value}] -> {:ok, Leadership.decode!(value), revision}
        [] -> :not_found
      end
    else
      span(cluster, :get, key, fn ->
        case Leadership.ask(cluster, {:get, key, read}, timeout) do
          {:value, {revision, value}} -> {:ok, Leadership.decode!(value), revision}
          {:value, nil} -> :not_found
          other -> Leadership.error(other)
        end
      end)
    end
  end

  @doc """
  Returns the keys that begin with `prefix`, in the order of their bytes, with their values. Options and errors are those of `get/3`.

  Up to 1,000 keys are read at one instant, and more keys in several steps, each of which is linearizable by itself. With the consistency
  `:local` the keys are read one after the other, while they may change. `min_revision: 0` reads as near, and at one instant.

      iex> for n <- 1..3, do: {:ok, _} = Tiebeam.KV.put(MyApp.Cluster, "list:\#{n}", n)
      iex> {:ok, rows} = Tiebeam.KV.list(MyApp.Cluster, "list:")
      iex> for {key, value, _revision} <- rows, do: {key, value}
      [{"list:1", 1}, {"list:2", 2}, {"list:3", 3}]
  """
  @spec list(Tiebeam.name(), prefix :: binary, keyword) ::
          {:ok, [{key, value, revision}]} | {:error, Leader.error()}
  def list(cluster, prefix \\ "", options \\ []) do
    prefix = key!(prefix)

    case read!(options) do
      {:local, _timeout} ->
        table = Table.agreed_of(cluster)
        {:ok, local(table, {:key, prefix}, prefix, :ets.lookup(table, {:key, prefix}), [])}

      {read, timeout} ->
        until = now() + timeout
        span(cluster, :list, prefix, fn -> pages(cluster, prefix, nil, read, until, []) end)
    end
  end

  # The table is ordered: the keys with a prefix follow it directly.
  defp local(table, last, prefix, found, rows) do
    rows =
      for({{:key, key}, revision, value} <- found, do: {key, Leadership.decode!(value), revision}) ++
        rows

    case :ets.next(table, last) do
      {:key, key} = next ->
        if String.starts_with?(key, prefix),
          do: local(table, next, prefix, :ets.lookup(table, next), rows),
          else: Enum.reverse(rows)

      _ ->
        Enum.reverse(rows)
    end
  end

  defp pages(cluster, prefix, last, read, until, pages) do
    case Leadership.ask(cluster, {:list, prefix, last, @page, read}, left(until)) do
      {:values, rows, more} ->
        page =
          for {key, {revision, value}} <- rows, do: {key, Leadership.decode!(value), revision}

        if more and page != [] do
          {last, _value, _revision} = List.last(page)
          pages(cluster, prefix, last, read, until, [page | pages])
        else
          {:ok, [page | pages] |> Enum.reverse() |> Enum.concat()}
        end

      other ->
        Leadership.error(other)
    end
  end

  defp read!(options) do
    options =
      Arguments.options!(options,
        consistency: :linear,
        min_revision: nil,
        timeout: Leadership.timeout()
      )

    case options do
      %{min_revision: nil, consistency: consistency} -> {consistency, options.timeout}
      %{min_revision: revision} -> {{:at_least, revision}, options.timeout}
    end
  end

  @doc """
  Returns a backup of all keys at one instant, for `import/3`. The options are those of `get/3`:
  with `consistency: :local` it needs no quorum, but may be stale.

  The backup includes the children of dynamic supervisors and the state machines, which are kept
  in keys. It does not include locks, singletons or names.

      iex> {:ok, backup} = Tiebeam.KV.export(MyApp.Cluster)
      iex> is_binary(backup)
      true
  """
  @spec export(Tiebeam.name(), keyword) :: {:ok, binary} | {:error, Leader.error()}
  def export(cluster, options \\ []) do
    {read, timeout} = read!(options)
    Backup.export(cluster, read, timeout)
  end

  @doc """
  Restores a backup from `export/2` or `tiebeam kv export`, and returns the number of keys written.
  Keys get new revisions. The option `:timeout` applies to each key.

  Import into a new cluster, before it starts dynamic supervisors or state machines. No key is
  overwritten: if one exists with another value, the result is `{:error, {:conflict, key}}`.
  The import is not atomic, but can be repeated after an error.

      iex> Tiebeam.KV.import(MyApp.Cluster, "no backup")
      {:error, :invalid_backup}
  """
  @spec import(Tiebeam.name(), binary, keyword) :: {:ok, non_neg_integer} | {:error, import_error}
  def import(cluster, backup, options \\ []) when is_binary(backup) do
    options = Arguments.options!(options, timeout: Leadership.timeout())
    Backup.restore(cluster, backup, options.timeout)
  end

  @doc """
  Sends the calling process a message for each change of a key that begins with `prefix`, as soon as this node learns of it, until the
  process ends or [the cluster stops on this node](Tiebeam.html#module-when-the-cluster-starts-again):

      {:tiebeam, cluster, {:kv, :put, key, value, revision}}
      {:tiebeam, cluster, {:kv, :delete, key, revision}}

  Returns a revision: later changes are sent. To miss nothing, call `watch/2`, then `list(cluster, prefix, min_revision: revision)`, and
  then handle only messages with greater revisions. No other node is asked. Changes come in the order of their revisions. A node that was
  disconnected for long may see only the latest of several changes of one key, and a deletion under
  another revision than `delete/3` returned. No two changes have the same revision.

  A watch also ends when the cluster's server crashes, or when this node no longer takes part in the group, for example because its disk
  failed: the process gets `{:tiebeam, cluster, {:kv, :unwatched, prefix}}` and may watch again. A node has at most 4,096 watches; then the
  result is `{:error, {:busy, limit}}`.

      iex> {:ok, _revision} = Tiebeam.KV.watch(MyApp.Cluster, "watched:")
      iex> {:ok, revision} = Tiebeam.KV.put(MyApp.Cluster, "watched:1", :new)
      iex> receive do: ({:tiebeam, MyApp.Cluster, {:kv, :put, "watched:1", :new, ^revision}} -> :told)
      :told
  """
  @spec watch(Tiebeam.name(), prefix :: binary) :: {:ok, revision} | {:error, Leader.error()}
  def watch(cluster, prefix),
    do: Leadership.change(cluster, {:watch, key!(prefix)}, Leadership.timeout())

  @doc "Ends a watch of the calling process. Messages that were sent before may still be in its mailbox."
  @spec unwatch(Tiebeam.name(), prefix :: binary) :: :ok | {:error, Leader.error()}
  def unwatch(cluster, prefix) do
    with {:ok, _revision} <-
           Leadership.change(cluster, {:unwatch, key!(prefix)}, Leadership.timeout()),
         do: :ok
  end
end
