defmodule Tiebeam.Courier do
  @moduledoc false
  # Calls and casts that do not wait for the link to another node. With `GenServer` the sender stands still while the link is busy,
  # whatever the timeout: if the node is frozen, until net ticks end the connection. Here a process of its own stands still instead, the
  # courier. The receiver still sees the caller.

  alias Tiebeam.Placement.Manager

  # The most casts of one process that wait for a link. A loop that casts without a pause is quicker than any link.
  @max_waiting 100_000

  # The most bytes of the casts of all processes that wait for the link to a node. A Rust node has the same limit. Without it a frozen node
  # could fill the memory of the others.
  @max_bytes 128 * 1024 * 1024

  # The memory of a courier, in bytes. It counts with the cast that the courier is started for, because many processes may cast only once.
  @courier_bytes 3_000

  # The counters of waiting bytes. Nodes are spread over them by a hash, and share one if that is the same.
  @counters 4_096

  # The pause before a call looks again for room behind the casts, in milliseconds.
  @pause 50

  # How long a courier still takes requests after the end of its caller, in milliseconds.
  @late 1_000

  @on_load :create_counters

  @doc false
  # The VM loads a module once at a time, so no process sees other counters. Code that replaces this one keeps them.
  def create_counters do
    if :persistent_term.get(__MODULE__, nil) == nil,
      do: :persistent_term.put(__MODULE__, :atomics.new(@counters, []))

    :ok
  end

  # A Rust server answers `{:error, {:bad_request, why}}` if the request does not fit its type.
  @type error :: :timeout | :noproc | {:down, reason :: term} | {:bad_request, why :: term}

  @doc "Calls a process of a pool or a ring, like `Tiebeam.Placement.Manager.ask/3`."
  @spec ask(pid, request :: term, timeout :: non_neg_integer) ::
          {:ok, reply :: term} | {:error, error}
  def ask(pid, request, timeout) when node(pid) == node(), do: Manager.ask(pid, request, timeout)

  def ask(pid, request, timeout) do
    case call([pid], request, timeout) do
      [{_pid, {:error, {:down, :noconnection}}}] -> {:error, {:down, {:nodedown, node(pid)}}}
      [{_pid, answer}] -> answer
    end
  end

  @doc "Calls processes at the same time, like `GenServer.call/3`. Returns the reply of each, or why there is none."
  @spec call([process], request :: term, timeout :: non_neg_integer) ::
          [{process, {:ok, reply :: term} | {:error, error}}]
        when process: pid | {name :: atom, node}
  def call(processes, request, timeout) do
    deadline = now() + timeout
    asked = for process <- processes, do: {process, send_request(process, request)}
    for {process, question} <- asked, do: {process, answer(question, deadline)}
  end

  # The courier answers to an alias of the caller: the first message to it is the last one.
  defp send_request(process, request) do
    {caller, reply_to} = {self(), :erlang.alias([:reply])}
    casts = Process.get({__MODULE__, node_of(process)})
    {reply_to, spawn(fn -> carry(process, request, {caller, reply_to}, casts) end)}
  end

  # The request stays behind those casts of the caller that still wait.
  #
  # The tag names the monitor, as with OTP's own calls: a Rust server learns from its end that nobody waits for the reply any more.
  @dialyzer {:no_improper_lists, carry: 4}
  defp carry(process, request, {caller, reply_to}, casts) do
    watched = Process.monitor(caller)
    monitor = :erlang.monitor(:process, process, alias: :reply_demonitor)
    tag = [:alias | monitor]
    message = {:"$gen_call", {caller, tag}, request}
    if casts, do: pass_on(casts, process, message, watched), else: send(process, message)

    receive do
      {^tag, reply} -> send(reply_to, {reply_to, :reply, reply})
      {:DOWN, ^monitor, :process, _process, reason} -> send(reply_to, {reply_to, :down, reason})
      {:DOWN, ^watched, :process, _caller, _reason} -> :ok
    end
  end

  # Waits for room. The caller ends this process at its timeout. If the caller itself ends, its courier for casts ends as well: a request
  # that is passed on after that would never be sent, and its bytes would count for ever.
  defp pass_on(casts, process, message, watched) do
    with {:error, _busy} <- pass(casts, process, message) do
      receive do
        {:DOWN, ^watched, :process, _caller, _reason} -> exit(:normal)
      after
        @pause -> pass_on(casts, process, message, watched)
      end
    end
  end

  defp answer({reply_to, courier}, deadline) do
    answer =
      with :timeout <- take(reply_to, max(deadline - now(), 0)) do
        :erlang.unalias(reply_to)
        # It may have come just before that.
        with :timeout <- take(reply_to, 0), do: {:error, :timeout}
      end

    Process.exit(courier, :kill)
    answer
  end

  defp take(reply_to, timeout) do
    receive do
      {^reply_to, :reply, {:error, {:bad_request, _why}} = refusal} -> refusal
      {^reply_to, :reply, reply} -> {:ok, reply}
      {^reply_to, :down, :noproc} -> {:error, :noproc}
      {^reply_to, :down, reason} -> {:error, {:down, reason}}
    after
      timeout -> :timeout
    end
  end

  @doc "Returns whether this node is connected to another one. If not, tries to connect for at most `timeout` milliseconds."
  @spec connect(node, timeout :: non_neg_integer) :: boolean
  def connect(node, timeout) do
    if node in [node() | Node.list(:connected)] do
      true
    else
      {_dialler, monitor} = spawn_monitor(fn -> exit({:connected, Node.connect(node)}) end)

      receive do
        {:DOWN, ^monitor, :process, _dialler, reason} -> reason == {:connected, true}
      after
        timeout ->
          Process.demonitor(monitor, [:flush])
          false
      end
    end
  end

  @doc """
  Casts like `GenServer.cast/2`. Once a link was busy, a courier takes all further casts of the caller to that node, so that they stay in
  order. It ends with the caller.
  """
  @spec cast(pid, request :: term) :: :ok | {:error, {:busy, limit :: pos_integer}}
  def cast(pid, request) do
    message = {:"$gen_cast", request}
    key = {__MODULE__, node(pid)}

    with courier when courier != nil <- Process.get(key),
         {:message_queue_len, waiting} <- Process.info(courier, :message_queue_len) do
      if waiting < @max_waiting,
        do: pass(courier, pid, message),
        else: {:error, {:busy, @max_waiting}}
    else
      nil ->
        with :nosuspend <- :erlang.send(pid, message, [:nosuspend]),
             bytes = @courier_bytes + :erlang.external_size(message),
             :ok <- reserve(node(pid), bytes) do
          caller = self()
          Process.put(key, spawn(fn -> serve(caller, pid, message, bytes) end))
          :ok
        end
    end
  end

  defp pass(courier, process, message) do
    with :ok <- reserve(node_of(process), :erlang.external_size(message)) do
      send(courier, {process, message})
      :ok
    end
  end

  defp reserve(node, bytes) do
    if :atomics.add_get(counters(), counter(node), bytes) - bytes < @max_bytes do
      :ok
    else
      release(node, bytes)
      {:error, {:busy, @max_bytes}}
    end
  end

  defp release(node, bytes), do: :atomics.sub(counters(), counter(node), bytes)
  defp counters, do: :persistent_term.get(__MODULE__)
  defp counter(node), do: :erlang.phash2(node, @counters) + 1

  defp node_of({_name, node}), do: node
  defp node_of(pid), do: node(pid)

  defp serve(caller, pid, message, bytes) do
    Process.monitor(caller)
    send(pid, message)
    release(node(pid), bytes)
    serve()
  end

  @doc false
  # Hibernates between casts: the VM kills a process that waits in code which has been replaced twice.
  def serve do
    receive do
      {:DOWN, _monitor, :process, _caller, _reason} ->
        drop_late()

      {process, message} ->
        send(process, message)
        release(node_of(process), :erlang.external_size(message))
        serve()
    after
      0 -> :erlang.hibernate(__MODULE__, :serve, [])
    end
  end

  # A call of the caller may have passed its request on before it heard of the end.
  defp drop_late do
    receive do
      {process, message} ->
        release(node_of(process), :erlang.external_size(message))
        drop_late()
    after
      @late -> :ok
    end
  end

  defp now, do: System.monotonic_time(:millisecond)
end
