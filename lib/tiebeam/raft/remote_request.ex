defmodule Tiebeam.Raft.RemoteRequest do
  @moduledoc false
  # Serves remote requests about the leader, keys and locks, as a Rust node does. Requests that
  # wait on Raft run in separate processes.

  alias Tiebeam.{KV, Leader, Lock, Raft, Table}
  alias Tiebeam.Registry.Key

  # Maximum number of concurrent remote requests, each holding at most one value. Further callers
  # get `:busy`.
  @max_in_flight 1024

  # Less than the timeout of `GenServer.call/2`, in milliseconds, so that the caller gets the
  # result.
  @timeout 4_000

  @max_revision 2 ** 63 - 1

  @type counter :: :counters.counters_ref()

  @doc "Creates the counter of pending requests."
  @spec new_counter() :: counter
  def new_counter, do: :counters.new(1, [])

  @spec handle(term, GenServer.from(), Tiebeam.name(), counter) :: {:reply, term} | :later
  def handle(:leader, _from, cluster, _in_flight), do: {:reply, Leader.leader(cluster)}

  def handle(request, from, cluster, in_flight) do
    case handler(request, cluster) do
      nil -> {:reply, {:error, :unknown_request}}
      fun -> reply_async(from, in_flight, fun)
    end
  end

  defp handler(:locks, cluster) do
    fn ->
      for %{name: name, token: token, pid: pid, metadata: meta} <- Lock.list(cluster),
          do: {name, token, pid, meta}
    end
  end

  defp handler(:singletons, cluster) do
    fn ->
      for [key, token, pid, meta] <-
            :ets.match(Table.raft_of(cluster), {{:singleton, :"$1"}, :"$2", :"$3", :"$4"}),
          do: {Key.to_name(key), token, pid, meta}
    end
  end

  defp handler(:voters, cluster), do: fn -> Leader.members(cluster, timeout: @timeout) end

  defp handler(:force_new_cluster, cluster),
    do: fn -> Raft.submit(cluster, :force_new_group, @timeout) end

  defp handler(:advance_tokens, cluster),
    do: fn -> Raft.submit(cluster, :advance_tokens, @timeout) end

  defp handler(request, cluster) when request in [:step_down, {:step_down, nil}],
    do: fn -> Raft.submit(cluster, {:step_down, nil}, @timeout) end

  defp handler({operation, node}, cluster)
       when operation in [:step_down, :add_voter, :remove_voter] and is_atom(node),
       do: fn -> Raft.submit(cluster, {operation, Raft.node!(node)}, @timeout) end

  defp handler({:kv, :put, key, value}, cluster),
    do: with_key(key, fn -> KV.put(cluster, key, value, timeout: @timeout) end)

  defp handler({:kv, :cas, key, revision, value}, cluster) when revision in 0..@max_revision,
    do: with_key(key, fn -> KV.cas(cluster, key, revision, value, timeout: @timeout) end)

  defp handler({:kv, :delete, key}, cluster),
    do: with_key(key, fn -> KV.delete(cluster, key, timeout: @timeout) end)

  defp handler({:kv, :delete, key, revision}, cluster) when revision in 0..@max_revision,
    do: with_key(key, fn -> KV.delete(cluster, key, expect: revision, timeout: @timeout) end)

  defp handler({:kv, :export}, cluster), do: fn -> KV.export(cluster, timeout: @timeout) end

  defp handler({:kv, :export, :local}, cluster),
    do: fn -> KV.export(cluster, consistency: :local) end

  defp handler({:kv, :import, backup}, cluster) when is_binary(backup),
    do: fn -> KV.import(cluster, backup, timeout: @timeout) end

  defp handler({:kv, :restore, backup}, cluster) when is_binary(backup),
    do: fn -> KV.restore(cluster, backup, timeout: @timeout) end

  defp handler({:kv, operation, key}, cluster), do: read(cluster, operation, key, :linear)
  defp handler({:kv, operation, key, :local}, cluster), do: read(cluster, operation, key, :local)
  defp handler(_request, _cluster), do: nil

  defp read(cluster, operation, key, consistency) when operation in [:get, :list],
    do:
      with_key(key, fn ->
        apply(KV, operation, [cluster, key, [consistency: consistency, timeout: @timeout]])
      end)

  defp read(_cluster, _operation, _key, _consistency), do: nil

  defp with_key(key, fun) when is_binary(key), do: fun
  defp with_key(_key, _fun), do: fn -> {:error, {:invalid, "invalid key: expected a binary"}} end

  # Translates an error to the form that a Rust node returns.
  defp reply({:error, {:busy, _limit}}), do: {:error, :busy}
  defp reply({:error, {:no_group, _text}}), do: {:error, :no_group}
  defp reply({:error, {:full, _resource}}), do: {:error, :full}

  defp reply({:error, {:too_long, part, bytes, limit}}),
    do: {:error, {:invalid, "#{part} too long: #{bytes} bytes, the limit is #{limit}"}}

  defp reply(reply), do: reply

  defp reply_async(from, in_flight, fun) do
    if :counters.get(in_flight, 1) >= @max_in_flight do
      {:reply, {:error, :busy}}
    else
      :counters.add(in_flight, 1, 1)

      spawn(fn ->
        try do
          GenServer.reply(from, reply(fun.()))
        rescue
          # This node cannot decode the value.
          error in ArgumentError ->
            GenServer.reply(from, {:error, {:invalid, Exception.message(error)}})
        after
          :counters.sub(in_flight, 1, 1)
        end
      end)

      :later
    end
  end
end
