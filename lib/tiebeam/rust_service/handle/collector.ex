defmodule Tiebeam.RustService.Handle.Collector do
  @moduledoc false
  # Owns the garbage-collected handles that this VM has of one instance, and exits with that
  # instance or its connection. The protocol is described in
  # `tiebeam_node/src/service/handle/table/collection.rs`.
  #
  # Such a handle arrives with `guard: true`, which its caller replaces with a NIF resource. Once
  # the VM frees that resource, its destructor sends the handle's ID to the collector.

  alias Tiebeam.Native
  alias Tiebeam.RustService.Handle

  # The number of processes that are asked to collect their garbage at a time, and the time after
  # which the rest of them is not awaited, in milliseconds.
  @batch 100
  @batch_timeout 500

  # Calls share a queue with releases. After this many releases, the collector waits until the
  # service has handled them, for at most this many milliseconds.
  @window 256
  @window_timeout 1_000

  @typedoc "The arguments of a call, or their `index/1`."
  @type arguments :: [term] | map

  @doc "Finds the handles among the arguments, which a reply may return."
  @spec index(arguments) :: map
  def index(index) when is_map(index), do: index
  def index(arguments), do: elem(map_reduce(arguments, %{}, &{&1, Map.put(&2, key(&1), &1)}), 1)

  @doc """
  Guards the new handles in a reply. Returns the reply, and the messages that the caller itself
  must send to `target`, the process that got the call.
  """
  @spec adopt(term, arguments, pid) :: {term, [tuple]}
  def adopt(reply, arguments, target) do
    {reply, {_known, messages}} =
      map_reduce(reply, {index(arguments), []}, fn handle, {known, messages} ->
        case {handle.guard, known[key(handle)]} do
          {true, nil} ->
            collector = ensure_started(target, handle.instance)
            handle = %{handle | guard: Native.guard(collector, handle.id)}
            message = {:adopt, handle.instance, handle.id, collector}
            {handle, {Map.put(known, key(handle), handle), [message | messages]}}

          {_guard, argument} ->
            {argument || handle, {known, messages}}
        end
      end)

    {reply, messages}
  end

  defp key(handle), do: {handle.instance, handle.id}

  # An owned handle arrives without the field.
  defp map_reduce(%{__struct__: Handle, id: _, instance: _} = handle, acc, fun),
    do: fun.(Map.put_new(handle, :guard, nil), acc)

  defp map_reduce([head | tail], acc, fun) do
    {head, acc} = map_reduce(head, acc, fun)
    {tail, acc} = map_reduce(tail, acc, fun)
    {[head | tail], acc}
  end

  defp map_reduce(tuple, acc, fun) when is_tuple(tuple) do
    {elements, acc} = map_reduce(Tuple.to_list(tuple), acc, fun)
    {List.to_tuple(elements), acc}
  end

  defp map_reduce(map, acc, fun) when is_map(map) do
    {pairs, acc} = map_reduce(:maps.to_list(map), acc, fun)
    {:maps.from_list(pairs), acc}
  end

  defp map_reduce(other, acc, _fun), do: {other, acc}

  # It has no supervisor, because none is running if the instance is on another node.
  defp ensure_started(target, instance),
    do: whereis(target, instance) || :proc_lib.start(__MODULE__, :init, [target, instance])

  defp whereis(target, instance) do
    collector = :persistent_term.get({__MODULE__, target, instance}, nil)
    if collector && Process.alive?(collector), do: collector
  end

  @doc false
  @spec init(pid, non_neg_integer) :: term
  def init(target, instance) do
    Tiebeam.Descendants.leave_application()
    collector = elect(target, instance)
    :proc_lib.init_ack(collector)

    if collector == self() do
      Process.monitor(target)
      loop({target, instance})
      :persistent_term.erase({__MODULE__, target, instance})
    end
  end

  # Concurrent callers each start one, but a second collector would double every collection. The
  # name serves as a lock.
  defp elect(target, instance) do
    Process.register(self(), __MODULE__)
  rescue
    ArgumentError ->
      Process.sleep(1)
      whereis(target, instance) || elect(target, instance)
  else
    true ->
      collector = whereis(target, instance) || self()
      :persistent_term.put({__MODULE__, target, instance}, collector)
      Process.unregister(__MODULE__)
      collector
  end

  defp loop(service) do
    receive do
      {:DOWN, _monitor, :process, _target, _reason} ->
        :ok

      message ->
        handle(message, service)
        loop(service)
    end
  end

  defp handle(id, {target, instance}) when is_integer(id) do
    Process.send(target, {:release, instance, id}, [:noconnect])
    released = Process.get(:released, 0) + 1
    Process.put(:released, released)
    if rem(released, @window) == 0, do: await_releases(target)
  end

  # Releases continue meanwhile, and the confirmation is queued behind their IDs.
  defp handle({:collect, token}, _service) do
    collector = self()

    spawn(fn ->
      collect_garbage()
      send(collector, {:collected, token})
    end)
  end

  defp handle({:collected, _token} = message, {target, _instance}),
    do: Process.send(target, message, [:noconnect])

  defp handle(_other, _service), do: :ok

  defp await_releases(target) do
    alias = :erlang.alias([:reply])
    Process.send(target, {:call, alias, self(), :"$count", [], %{}}, [:noconnect])

    receive do
      {^alias, _outcome, _value} -> :ok
    after
      @window_timeout -> :erlang.unalias(alias)
    end
  end

  @doc "Collects the garbage of all other processes, and waits for the destructors."
  @spec collect_garbage :: term
  def collect_garbage do
    for pids <- Enum.chunk_every(List.delete(Process.list(), self()), @batch) do
      request = make_ref()
      Enum.each(pids, &:erlang.garbage_collect(&1, async: request))
      await_batch(request, length(pids))
    end

    # A scheduler runs destructors shortly after a collection. These statistics need a reply from
    # every scheduler, so they wait for one that the OS has preempted.
    Process.sleep(5)
    :erlang.statistics(:garbage_collection)
  end

  defp await_batch(_request, 0), do: :ok

  defp await_batch(request, count) do
    receive do
      {:garbage_collect, ^request, _alive?} -> await_batch(request, count - 1)
    after
      @batch_timeout -> :ok
    end
  end
end
