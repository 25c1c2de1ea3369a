defmodule Tiebeam.Registry.Strong do
  @moduledoc false
  # The `:strong` scope, whose names are claims granted by the Raft group (`Tiebeam.Leader`).

  alias Tiebeam.{Codec, Raft, Table}
  alias Tiebeam.Descendants.FencedCall
  alias Tiebeam.Registry.{Key, Mutex, Name}
  alias Tiebeam.Registry.Reads.{Listing, Liveness}
  alias Tiebeam.Registry.Strong.Guard

  # Maximum attempts to register a name that is held, but free a moment later. Each failed attempt
  # saw a different holder.
  @max_attempts 10

  @poll_interval 5

  # Maximum number of concurrent registrations per node, well below what the core queues. Further
  # callers wait, and their timeout starts with their turn.
  @max_concurrent 512

  @doc """
  Registers a name. The options are `:on_conflict`, `:timeout` and `:release_timeout`: how long to
  wait, within the timeout, for an orphaned claim to be released. A claim that predates a crash of
  the local server lasts until its session expires.
  """
  @spec register(atom, term, pid, term, keyword) :: :ok | {:error, term}
  def register(cluster, name, pid, metadata, options) do
    slot = {:strong, Integer.mod(System.unique_integer([:monotonic]), @max_concurrent)}

    Mutex.with_local_lock(Mutex.name(Table.process(cluster)), slot, fn ->
      register_now(cluster, name, pid, metadata, options)
    end)
  end

  defp register_now(cluster, name, pid, metadata, options) do
    with {:ok, bytes} <- Name.encode(name), {:ok, _bytes} <- Name.encode_meta(metadata) do
      request = %{
        cluster: cluster,
        name: name,
        bytes: bytes,
        pid: pid,
        value: Raft.holder(pid, metadata),
        retention: if(options[:on_conflict] == :exit, do: :reacquire, else: :restore),
        deadline: now() + options[:timeout],
        release_deadline: now() + min(options[:release_timeout] || :infinity, options[:timeout])
      }

      if request.retention == :reacquire do
        Guard.with_guard(cluster, name, pid, fn -> acquire(request, @max_attempts) end)
      else
        Guard.remove(cluster, name, pid)
        acquire(request, @max_attempts)
      end
    end
  end

  defp acquire(%{cluster: cluster, bytes: bytes, pid: pid} = request, attempts) do
    command = {:acquire, :name, bytes, request.value, nil, Codec.encode(pid), false}
    command = {:with, command, %{retention: request.retention}}

    case Raft.request(cluster, command, remaining(request), pid) do
      {:done, token} ->
        # Waits until the local table shows the name.
        Raft.request(
          cluster,
          {:holder, :name, bytes, {:at_least, token}},
          remaining(request)
        )

        :ok

      {:held, _value, token} ->
        case Raft.request(
               cluster,
               {:holder, :name, bytes, {:at_least, token}},
               remaining(request)
             ) do
          {:holder, {token, held}} -> handle_taken(request, token, held, attempts)
          {:holder, nil} when attempts > 1 -> acquire(request, attempts - 1)
          {:holder, nil} -> {:error, {:busy, @max_attempts}}
          other -> Raft.error(other)
        end

      other ->
        Raft.error(other)
    end
  end

  # The process may already hold the name. Its metadata is then updated, and the reply shows
  # whether it is still the holder.
  defp handle_taken(%{pid: pid} = request, token, held, attempts) do
    case Codec.decode(held) do
      {:ok, {^pid, _meta}} ->
        with :not_held <-
               update(request.cluster, request.bytes, token, request.value, remaining(request)),
             do: await_release(request, token, pid, attempts)

      {:ok, {holder, _meta}} when is_pid(holder) ->
        if Liveness.check(request.cluster, holder) == :exited,
          do: await_release(request, token, holder, attempts),
          else: {:error, {:taken, holder}}

      _ ->
        {:error, {:taken, nil}}
    end
  end

  # Waits for an orphaned claim to be released: one that a previous local server acquired, or
  # whose process has exited.
  defp await_release(%{cluster: cluster, name: name} = request, token, holder, attempts) do
    FencedCall.sleep(@poll_interval)

    cond do
      now() >= request.release_deadline ->
        {:error, {:taken, holder}}

      match?([{_key, ^token, _pid, _meta}], claim(cluster, name)) ->
        await_release(request, token, holder, attempts)

      true ->
        acquire(request, attempts)
    end
  end

  defp now, do: System.monotonic_time(:millisecond)

  defp remaining(request), do: max(request.deadline - now(), 1)

  defp claim(cluster, name),
    do: :ets.lookup(Table.raft_of(cluster), {:name, Key.from_name(name)})

  @doc """
  Registers a name from a separate process, which sends `{reference, result}` to the caller.
  """
  @spec register_async(atom, term, pid, term, keyword) :: reference
  def register_async(cluster, name, pid, metadata, options) do
    {caller, reference} = {self(), make_ref()}
    spawn(fn -> send(caller, {reference, register(cluster, name, pid, metadata, options)}) end)
    reference
  end

  @doc "Replaces the metadata of a name held by a local process. The token is unchanged."
  @spec put_meta(atom, term, term, timeout :: pos_integer) :: :ok | {:error, term}
  def put_meta(cluster, name, metadata, timeout) do
    with {:ok, bytes} <- Name.encode(name),
         {:ok, _bytes} <- Name.encode_meta(metadata),
         {:ok, token, pid} <- local_claim(cluster, name, nil),
         :not_held <- update(cluster, bytes, token, Raft.holder(pid, metadata), timeout),
         do: {:error, :unknown}
  end

  @doc """
  Replaces the metadata with the result of a function. Only this node can change it, so a local
  lock serializes such updates.
  """
  @spec update_meta(atom, term, (term -> term), timeout :: pos_integer) :: :ok | {:error, term}
  def update_meta(cluster, name, fun, timeout) do
    update = fn ->
      case row(cluster, name) do
        {_pid, old, _token} -> put_meta(cluster, name, fun.(old), timeout)
        nil -> {:error, :unknown}
      end
    end

    Mutex.with_local_lock(Mutex.name(Table.process(cluster)), {:strong_meta, name}, update)
  end

  defp update(cluster, bytes, token, value, timeout) do
    # The core replies once the local table shows the change.
    case Raft.request(cluster, {:update, :name, bytes, token, value}, timeout) do
      {:done, _token} -> :ok
      :not_held -> :not_held
      other -> Raft.error(other)
    end
  end

  @spec unregister(atom, term, pid | nil, timeout :: pos_integer) :: :ok | {:error, term}
  def unregister(cluster, name, pid, timeout) do
    with {:ok, bytes} <- Name.encode(name) do
      case local_claim(cluster, name, pid) do
        {:ok, token, holder} ->
          Guard.remove(cluster, name, holder)
          release(cluster, bytes, token, timeout)

        # A local process may have lost the name, and must not get it back.
        {:error, :unknown} = error ->
          Raft.request(cluster, {:release, :name, bytes, 0}, 0)
          error

        error ->
          error
      end
    end
  end

  # Returns a name's token and holder, if the holder is local and matches `pid` (unless `nil`).
  defp local_claim(cluster, name, pid) do
    case claim(cluster, name) do
      [{_key, token, holder, _meta}]
      when (pid == nil or pid == holder) and node(holder) == node() ->
        {:ok, token, holder}

      [{_key, _token, holder, _meta}] when is_pid(holder) ->
        {:error, {:taken, holder}}

      _ ->
        {:error, :unknown}
    end
  end

  defp release(cluster, bytes, token, timeout) do
    case Raft.request(cluster, {:release, :name, bytes, token}, timeout) do
      {:done, entry} ->
        Raft.request(cluster, {:holder, :name, bytes, {:at_least, entry}}, timeout)
        :ok

      :not_held ->
        {:error, :unknown}

      other ->
        Raft.error(other)
    end
  end

  @doc "Returns a name's holder, metadata and token; `nil` if a local holder has exited."
  @spec row(atom, term) :: {pid, term, pos_integer} | nil
  def row(cluster, name) do
    case claim(cluster, name) do
      [{_key, token, pid, meta}] when is_pid(pid) ->
        unless Listing.exited?(pid), do: {pid, meta, token}

      _ ->
        nil
    end
  end

  @spec count(atom) :: non_neg_integer
  def count(cluster) do
    spec = [{{{:name, :_}, :_, :"$1", :_}, [], [{:is_pid, :"$1"}]}]
    :ets.select_count(Table.raft_of(cluster), spec)
  end

  @doc "Returns all names, as `{name, pid, metadata}`."
  @spec names(atom) :: [{term, pid, term}]
  def names(cluster) do
    spec = [{{{:name, :"$1"}, :_, :"$2", :"$3"}, [{:is_pid, :"$2"}], [{{:"$1", :"$2", :"$3"}}]}]

    for {key, pid, meta} <- :ets.select(Table.raft_of(cluster), spec),
        do: {Key.to_name(key), pid, meta}
  end

  @doc "Like `names/1`, but reads only the given names."
  @spec names(atom, [term]) :: [{term, pid, term}]
  def names(cluster, names) do
    for name <- names,
        {_key, _token, pid, meta} when is_pid(pid) <- claim(cluster, name),
        do: {name, pid, meta}
  end
end
