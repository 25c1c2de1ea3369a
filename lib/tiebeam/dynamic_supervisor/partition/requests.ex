defmodule Tiebeam.DynamicSupervisor.Partition.Requests do
  @moduledoc false
  # Translates between a partition's callers and its core.
  #
  # | ring request for an id, in both languages | reply, in `{:answer, reply}` |
  # |---|---|
  # | `{:start_child, description}` | the result of `start_child/3` |
  # | `{:terminate_child, pid or nil}` | the result of `terminate_child/3` |
  # | `{:discard_state, nil}` | the result of `discard_state/3` |
  # | `{:locate, nil}` | `{:ok, pid, metadata}`, `:restarting` or `{:error, :not_found}` |
  # | `{:ticket, nil}` | `{:ticket, binary}`: see `Tiebeam.DynamicSupervisor.Client` |
  # | `{:expiring, {ticket, milliseconds, request}}` | that of the request, unless it is late |

  alias Tiebeam.DynamicSupervisor.{Child, Names, Report}
  alias Tiebeam.DynamicSupervisor.Partition.{Core, Peers, State}
  alias Tiebeam.Placement.Manager
  alias Tiebeam.Registry.Name

  # Makes the caller retry at the next owner.
  @not_owner {:error, {:not_owner, nil}}

  @not_found {:answer, {:error, :not_found}}

  @doc "Returns the event for a request, or replies immediately."
  @spec accept(State.t(), name :: term, request :: term, GenServer.from()) ::
          {Core.event(), State.t()} | :ok
  def accept(%{next_request: number} = state, name, request, from) do
    with {:ok, id} <- Name.encode(name),
         {:ok, kind, child} <- parse(request, name, state.processes[id], state.config.consistency) do
      callers = state.requests |> Map.get(id, %{}) |> Map.put(number, {from, child, request})
      state = %{state | requests: Map.put(state.requests, id, callers), next_request: number + 1}
      {{:request, number, id, kind}, state}
    else
      :not_found -> GenServer.reply(from, @not_found)
      _invalid -> GenServer.reply(from, {:error, {:bad_request, request}})
    end
  end

  defp parse({:expiring, {ticket, validity, request}}, name, process, consistency)
       when is_binary(ticket) and validity in 0..0xFFFFFFFF and
              elem(request, 0) in [:start_child, :terminate_child, :discard_state] do
    with {:ok, kind, child} <- parse(request, name, process, consistency),
         do: {:ok, {:expiring, ticket, validity, kind}, child}
  end

  # Without voters, a child dates from its request. A slow start then loses to a later termination.
  defp parse(request, name, process, consistency) do
    with {:ok, {:start, spec}, child} when consistency == :eventual <-
           parse(request, name, process),
         do: {:ok, {:start, put_elem(spec, 3, System.os_time(:millisecond))}, child}
  end

  defp parse({:start_child, description}, name, _process) do
    with {:ok, child} <- Child.parse(description) do
      child = %{child | id: name}
      {:ok, {:start, Child.to_spec(child)}, child}
    end
  end

  defp parse({:terminate_child, nil}, _name, _process), do: {:ok, :terminate, nil}
  defp parse({:terminate_child, pid}, _name, %{pid: pid}), do: {:ok, :terminate_process, nil}
  defp parse({:terminate_child, _pid}, _name, nil), do: {:ok, :terminate_process, nil}
  defp parse({:terminate_child, _pid}, _name, _process), do: :not_found
  defp parse({:discard_state, nil}, _name, _process), do: {:ok, :discard_state, nil}
  defp parse({:locate, _options}, _name, _process), do: {:ok, :locate, nil}
  defp parse({:ticket, nil}, _name, _process), do: {:ok, :ticket, nil}
  defp parse(_request, _name, _process), do: :error

  @doc "Passes a request to the previous owners, until it has its reply."
  @spec forward(State.t(), Core.id(), non_neg_integer) :: State.t()
  def forward(state, id, number) do
    {_from, _child, request} = state.requests[id][number]
    request = with {:expiring, {_ticket, _validity, request}} <- request, do: request
    put_in(state.forwards[number], Peers.forward(state, number, id, request))
  end

  @doc "Keeps a start function's result for its caller, if there is one."
  @spec put_result(State.t(), Core.id(), result :: tuple) :: State.t()
  def put_result(state, id, result) when is_map_key(state.requests, id),
    do: put_in(state.results[id], result)

  def put_result(state, _id, _result), do: state

  @spec reply(State.t(), Core.id(), non_neg_integer, Core.reply(), Report.cause()) :: State.t()
  def reply(state, id, number, reply, cause) do
    {{from, child, _request}, callers} = Map.pop!(state.requests[id], number)
    {task, state} = pop_in(state.forwards[number])
    if task, do: Process.exit(task, :kill)

    case result(reply, state, id, child, cause) do
      :retry -> GenServer.reply(from, @not_owner)
      result -> GenServer.reply(from, {:answer, result})
    end

    if callers == %{},
      do: %{
        state
        | requests: Map.delete(state.requests, id),
          results: Map.delete(state.results, id)
      },
      else: put_in(state.requests[id], callers)
  end

  defp result(reply, state, id, child, cause) do
    process = state.processes[id]

    case {reply, cause} do
      {:started, _cause} -> state.results[id]
      {:not_started, {:ignored, _reason}} -> :ignore
      {:not_started, {:interrupted, _reason}} -> :retry
      {:not_started, {_exit, reason}} -> {:error, reason}
      {done, _cause} when done in [:terminated, :discarded] -> :ok
      {:in_use, _cause} -> {:error, :running}
      {:forwarded, {:answer, answer}} -> answer
      {:running, _cause} -> {:ok, process.pid, Names.metadata(process.pid, process.runner)}
      {:restarting, _cause} -> :restarting
      {{:ticket, _ticket}, _cause} -> reply
      {:rejected, _cause} -> {:error, state.rejection}
      {:not_owner, _cause} -> :retry
      {{:already_started, spec}, _cause} -> duplicate(spec, child) || already_started(process.pid)
      {{:already_present, spec}, _cause} -> duplicate(spec, child) || {:error, :already_present}
      {error, _cause} -> {:error, error}
    end
  end

  defp duplicate(spec, child) do
    if Child.default_id_clash?(Child.decode(spec), child),
      do: {:error, {:duplicate_id, Child.explain_ids(child)}}
  end

  # The caller may have seen the child's exit before its runner has reported it.
  defp already_started(pid),
    do:
      if(Tiebeam.Registry.Reads.Listing.exited?(pid),
        do: :retry,
        else: {:error, {:already_started, pid}}
      )

  @doc "Replies to the remaining callers of a partition that exits."
  @spec reject_all(State.t()) :: :ok
  def reject_all(state) do
    for {_id, callers} <- state.requests,
        {_number, {from, _child, _request}} <- callers,
        do: GenServer.reply(from, {:answer, {:error, :unknown}})

    Manager.Requests.refuse_queued()
  end
end
