defmodule Tiebeam.Placement.Manager.Admin do
  @moduledoc false
  # Validates a manager's admin requests, and tracks them until the reconciler replies. What an
  # operator has set is also recorded outside the manager, so that it outlasts a crash.

  alias Tiebeam.{Native, Table}
  alias Tiebeam.Placement.Manager
  alias Tiebeam.Placement.Manager.{Requests, Runners, State}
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

  @doc "Serves `tiebeam discard`. This blocks, so the manager must not call it."
  @spec discard((id :: term -> :ok | {:error, term}), id :: term) :: :ok | {:error, term}
  def discard(discard, id) do
    discard.(id)
  rescue
    # No child can have this ID, or the cluster has stopped.
    ArgumentError -> {:error, :not_found}
  end

  @doc "Sets a new manager's attributes: its options, with what operators have set."
  @spec restore(State.t()) :: State.t()
  def restore(%{manager: manager} = state) do
    attributes = struct!(state.attributes, overrides(manager))
    %{state | attributes: attributes, cordoned?: attributes.cordoned, pinned: attributes.pinned}
  end

  @doc "Records an operator's drain, which may not complete before a crash, or its undoing."
  @spec remember(State.t(), request :: term) :: State.t()
  def remember(%{retired?: false} = state, :drain), do: override(state, :draining, true)
  def remember(state, :uncordon), do: override(state, :draining, false)
  def remember(state, _request), do: state

  @spec forget(Manager.t()) :: :ok
  def forget(manager), do: put_overrides(manager, %{})

  defp override(%{manager: manager} = state, attribute, value) do
    put_overrides(manager, Map.put(overrides(manager), attribute, value))
    state
  end

  defp overrides(%{cluster: cluster, kind: kind, name: name}),
    do: Table.if_running(%{}, fn -> Table.Managers.overrides(cluster, kind, name) end)

  defp put_overrides(%{cluster: cluster, kind: kind, name: name}, overrides) do
    Table.if_running(:ok, fn -> Table.Managers.put_overrides(cluster, kind, name, overrides) end)
  end

  @spec add(State.t(), Native.admin_request(), GenServer.from() | nil) ::
          {Native.reconciler_event(), State.t()}
  def add(%{next_call_id: call} = state, request, from) do
    calls = Map.put(state.calls, call, {request, from})
    {{:admin_request, request, call}, %{state | next_call_id: call + 1, calls: calls}}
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
    Enum.reduce(state.drains, Runners.flush_notices(%{state | drains: []}), &reply(&2, &1, :ok))
  end

  defp record(state, :cordon), do: put_cordoned(state, true)
  defp record(state, :uncordon), do: put_cordoned(state, false)
  defp record(state, {:pin, slot}), do: put_pinned(state, Enum.uniq([slot | state.pinned]))
  defp record(state, {:unpin, slot}), do: put_pinned(state, List.delete(state.pinned, slot))
  defp record(state, {:weight, weight}), do: override(state, :weight, weight)
  defp record(state, {:labels, labels}), do: override(state, :labels, Map.new(labels))
  defp record(state, _request), do: state

  defp put_cordoned(state, value), do: override(%{state | cordoned?: value}, :cordoned, value)
  defp put_pinned(state, slots), do: override(%{state | pinned: slots}, :pinned, slots)

  defp reply(state, nil, _reply), do: state
  defp reply(state, from, reply), do: update_in(state.requests, &Requests.reply(&1, from, reply))
end
