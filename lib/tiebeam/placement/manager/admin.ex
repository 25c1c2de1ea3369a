defmodule Tiebeam.Placement.Manager.Admin do
  @moduledoc false
  # Validates a manager's admin requests, and tracks them until the reconciler replies.

  alias Tiebeam.{Native, Table}
  alias Tiebeam.Placement.Manager
  alias Tiebeam.Placement.Manager.{Notices, Requests, State}
  alias Tiebeam.Placement.Participant

  # Maximum number of callers that wait for a drain, as in the reconciler.
  @max_drains 1_024

  @doc "Converts a request to the reconciler's form, or returns `nil`."
  @spec parse(request :: term) :: Native.admin_request() | nil
  def parse(request) when request in [:rebalance, :cordon, :uncordon, :drain], do: request

  def parse({operation, slot} = request)
      when operation in [:pin, :unpin] and slot in 0..0xFFFFFFFF,
      do: request

  def parse({:weight, weight} = request), do: if(Participant.weight?(weight), do: request)

  def parse({:labels, labels}),
    do: if(Participant.labels?(labels), do: {:labels, Map.to_list(labels)})

  def parse(_request), do: nil

  @doc "Records an operator's drain outside the manager, so that it outlasts a crash."
  @spec remember(State.t(), request :: term) :: :ok
  def remember(%{retired?: false, manager: manager}, :drain), do: put_drained(manager, true)
  def remember(state, :uncordon), do: forget(state.manager)
  def remember(_state, _request), do: :ok

  @spec forget(Manager.t()) :: :ok
  def forget(manager), do: put_drained(manager, false)

  @spec drained?(Manager.t()) :: boolean
  def drained?(%{cluster: cluster, kind: kind, name: name}),
    do: Table.if_running(false, fn -> Table.Managers.drained?(cluster, kind, name) end)

  defp put_drained(%{cluster: cluster, kind: kind, name: name}, drained?),
    do: Table.if_running(:ok, fn -> Table.Managers.put_drained(cluster, kind, name, drained?) end)

  @spec add(State.t(), Native.admin_request(), GenServer.from() | nil) ::
          {Native.reconciler_event(), State.t()}
  def add(%{next_call_id: call} = state, request, from) do
    calls = Map.put(state.calls, call, {request, from})
    {{:ordered, request, call}, %{state | next_call_id: call + 1, calls: calls}}
  end

  @spec complete(State.t(), call :: non_neg_integer, result :: atom) :: State.t()
  def complete(state, call, result) do
    {{request, from}, calls} = Map.pop!(state.calls, call)
    state = %{state | calls: calls}

    cond do
      result != :ok -> reply(state, from, {:error, result})
      request != :drain -> state |> record(request) |> reply(from, :ok)
      length(state.drains) >= @max_drains -> reply(state, from, {:error, :busy})
      true -> finish_drain(%{state | drains: [from | state.drains]})
    end
  end

  @doc "Replies to the callers of a drain once the last detached runner has exited."
  @spec finish_drain(State.t()) :: State.t()
  def finish_drain(state) when state.drains == [] or state.detached != %{}, do: state

  def finish_drain(state) do
    notices = Notices.flush(state.notices, state.manager.report)
    Enum.reduce(state.drains, %{state | drains: [], notices: notices}, &reply(&2, &1, :ok))
  end

  defp record(state, :cordon), do: %{state | cordoned?: true}
  defp record(state, :uncordon), do: %{state | cordoned?: false}
  defp record(state, {:pin, slot}), do: %{state | pinned: Enum.uniq([slot | state.pinned])}
  defp record(state, {:unpin, slot}), do: %{state | pinned: List.delete(state.pinned, slot)}
  defp record(state, _request), do: state

  defp reply(state, nil, _reply), do: state
  defp reply(state, from, reply), do: update_in(state.requests, &Requests.reply(&1, from, reply))
end
