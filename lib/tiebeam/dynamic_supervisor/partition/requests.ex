defmodule Tiebeam.DynamicSupervisor.Partition.Requests do
  @moduledoc false
  # Handles a partition's requests. Requests for a child in transition are deferred in its entry.

  import Tiebeam.DynamicSupervisor.Partition.State, only: [update: 3, write: 2]

  alias Tiebeam.Registry
  alias Tiebeam.DynamicSupervisor.{Child, Entry}
  alias Tiebeam.DynamicSupervisor.Partition.{Lifecycle, State}
  alias Tiebeam.Server.Calls

  @spec request(State.t(), Registry.name(), request :: term, GenServer.from()) :: State.t()
  def request(%{ownership: ownership} = state, _id, _request, from) when ownership != :owned do
    refuse(from)
    state
  end

  def request(state, id, {:start_child, description} = request, from) do
    case {Child.parse(description), state.entries[id]} do
      {:error, _entry} -> bad_request(state, request, from)
      {{:ok, child}, nil} -> start_new(state, %{child | id: id}, from)
      {{:ok, child}, entry} -> start_existing(state, entry, child, {from, request})
    end
  end

  def request(state, id, {:terminate_child, pid} = request, from) do
    case state.entries[id] do
      %{} = entry when entry.locked? or not entry.stored? or entry.status == :stopping ->
        wait(state, id, {from, request})

      %{} = entry when pid == nil or elem(entry.process, 0) == pid ->
        state |> update(id, locked?: true, caller: {from, :ok}) |> write({:terminate, id})

      _other ->
        answer(state, from, {:error, :not_found})
    end
  end

  def request(state, id, {:locate, _options}, from) do
    case state.entries[id] do
      nil ->
        answer(state, from, {:error, :not_found})

      %{status: :running, exit: nil, process: {pid, metadata}} ->
        answer(state, from, {:ok, pid, metadata})

      _entry ->
        state |> Lifecycle.expedite(id) |> answer(from, :restarting)
    end
  end

  def request(state, _id, request, from), do: bad_request(state, request, from)

  # A child is stored only after it has started, so one that cannot start leaves no trace.
  defp start_new(state, child, from) do
    if MapSet.size(state.starting) < state.limits.max_pending do
      entry = %Entry{child: child, stored?: false, caller: {from, nil}}
      Lifecycle.start(put_in(state.entries[child.id], entry), child.id)
    else
      answer(state, from, {:error, {:busy, state.limits.max_pending}})
    end
  end

  defp start_existing(state, %{child: %{id: id}} = entry, child, {from, _request} = waiter) do
    cond do
      entry.locked? or entry.status in [:queued, :starting, :stopping] or exiting?(entry) ->
        state |> Lifecycle.expedite(id) |> wait(id, waiter)

      Child.default_id_clash?(entry.child, child) ->
        answer(state, from, {:error, {:duplicate_id, Child.explain_ids(child)}})

      entry.status == :running ->
        answer(state, from, {:error, {:already_started, elem(entry.process, 0)}})

      true ->
        answer(state, from, {:error, :already_present})
    end
  end

  defp exiting?(%{process: {pid, _metadata}}), do: node(pid) == node() and not Process.alive?(pid)
  defp exiting?(_entry), do: false

  defp wait(state, id, {from, _request} = waiter) do
    waiting = state.entries[id].waiting

    if length(waiting) < state.limits.max_pending,
      do: update(state, id, waiting: [waiter | waiting]),
      else: answer(state, from, {:error, {:busy, state.limits.max_pending}})
  end

  @doc "Replays a child's deferred requests."
  @spec wake(State.t(), Registry.name()) :: State.t()
  def wake(state, id),
    do: state |> update(id, waiting: []) |> repeat(id, state.entries[id].waiting)

  @spec repeat(State.t(), Registry.name(), [{GenServer.from(), term}]) :: State.t()
  def repeat(state, id, waiting),
    do:
      List.foldr(waiting, state, fn {from, request}, state ->
        request(state, id, request, from)
      end)

  @doc "Replies in a tagged tuple, which distinguishes child results from ring errors."
  @spec answer(State.t(), GenServer.from(), answer :: term) :: State.t()
  def answer(state, from, answer) do
    Calls.send_reply(from, {:answer, answer})
    state
  end

  defp bad_request(state, request, from) do
    Calls.send_reply(from, {:error, {:bad_request, request}})
    state
  end

  @doc "Rejects a request, so that the caller retries at the next owner."
  @spec refuse(GenServer.from()) :: :ok
  def refuse(from), do: Calls.send_reply(from, {:error, {:not_owner, nil}})
end
