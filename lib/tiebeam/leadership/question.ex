defmodule Tiebeam.Leadership.Question do
  @moduledoc false
  # Serves remote requests about the leader, keys and locks, as a Rust node does. Requests that
  # wait on Raft run in separate processes.

  alias Tiebeam.{KV, Leader, Leadership, Lock}

  # Maximum number of concurrent remote requests, each holding at most one value. Further callers
  # get `:busy`.
  @max_waiting 1024

  # Less than the timeout of `GenServer.call/2`, in milliseconds, so that the caller gets the
  # result.
  @timeout 4_000

  @type waiting :: :counters.counters_ref()

  @doc "Creates the counter of pending requests."
  @spec waiting() :: waiting
  def waiting, do: :counters.new(1, [])

  @spec answer(term, GenServer.from(), Tiebeam.name(), waiting) :: {:reply, term} | :later
  def answer(:leader, _from, cluster, _waiting), do: {:reply, Leader.leader(cluster)}

  def answer(request, from, cluster, waiting) do
    case question(request, cluster) do
      nil -> {:reply, {:error, :unknown_request}}
      work -> later(from, waiting, work)
    end
  end

  defp question(:locks, cluster) do
    fn ->
      for %{name: name, token: token, pid: pid, metadata: meta} <- Lock.list(cluster),
          do: {name, token, pid, meta}
    end
  end

  defp question(:voters, cluster), do: fn -> Leader.members(cluster, timeout: @timeout) end

  defp question(:force_new_cluster, cluster),
    do: fn -> Leadership.change(cluster, :force_new_group, @timeout) end

  defp question(request, cluster) when request in [:step_down, {:step_down, nil}],
    do: fn -> Leadership.change(cluster, {:step_down, nil}, @timeout) end

  defp question({verb, node}, cluster)
       when verb in [:step_down, :add_voter, :remove_voter] and is_atom(node),
       do: fn -> Leadership.change(cluster, {verb, Leadership.node!(node)}, @timeout) end

  defp question({:kv, :put, key, value}, cluster),
    do: about(key, fn -> KV.put(cluster, key, value, timeout: @timeout) end)

  defp question({:kv, :delete, key}, cluster),
    do: about(key, fn -> KV.delete(cluster, key, timeout: @timeout) end)

  defp question({:kv, :export}, cluster), do: fn -> KV.export(cluster, timeout: @timeout) end

  defp question({:kv, :export, :local}, cluster),
    do: fn -> KV.export(cluster, consistency: :local) end

  defp question({:kv, :import, backup}, cluster) when is_binary(backup),
    do: fn -> KV.import(cluster, backup, timeout: @timeout) end

  defp question({:kv, verb, key}, cluster), do: read(cluster, verb, key, :linear)
  defp question({:kv, verb, key, :local}, cluster), do: read(cluster, verb, key, :local)
  defp question(_request, _cluster), do: nil

  defp read(cluster, verb, key, consistency) when verb in [:get, :list],
    do:
      about(key, fn ->
        apply(KV, verb, [cluster, key, [consistency: consistency, timeout: @timeout]])
      end)

  defp read(_cluster, _verb, _key, _consistency), do: nil

  defp about(key, ask) when is_binary(key), do: ask
  defp about(_key, _ask), do: fn -> {:error, {:invalid, "invalid key: expected a binary"}} end

  # Translates an error to the form that a Rust node returns.
  defp reply({:error, {:busy, _limit}}), do: {:error, :busy}
  defp reply({:error, {:full, _what}}), do: {:error, :full}

  defp reply({:error, {:too_long, part, bytes, limit}}),
    do: {:error, {:invalid, "#{part} too long: #{bytes} bytes, the limit is #{limit}"}}

  defp reply(answer), do: answer

  defp later(from, waiting, work) do
    if :counters.get(waiting, 1) >= @max_waiting do
      {:reply, {:error, :busy}}
    else
      :counters.add(waiting, 1, 1)

      spawn(fn ->
        try do
          GenServer.reply(from, reply(work.()))
        rescue
          # This node cannot decode the value.
          error in ArgumentError ->
            GenServer.reply(from, {:error, {:invalid, Exception.message(error)}})
        after
          :counters.sub(waiting, 1, 1)
        end
      end)

      :later
    end
  end
end
