defmodule Tiebeam.Placement.Manager.ImportWatch do
  @moduledoc false
  # Watches the key that signals a finished import, and tells the runners of a strong supervisor
  # to reload. One watch serves all of them.

  import Tiebeam.Placement.Manager.State, only: [is_dynamic_supervisor: 1]

  alias Tiebeam.Raft
  alias Tiebeam.Placement.Strong
  alias Tiebeam.Placement.Manager.State

  @key "tiebeam/imported"

  # Retry delay after the watch was refused or cancelled, in milliseconds.
  @retry_delay 1_000

  @spec start(State.t()) :: State.t()
  def start(%{manager: %{claims: Strong} = manager, server: {server, _monitor}} = state)
      when is_dynamic_supervisor(manager) do
    request = Raft.request_async(server, {:watch_internal, @key}, Raft.timeout())
    %{state | import_watch: request}
  end

  def start(state), do: state

  @doc "Handles the watch's messages, and ignores all others."
  @spec handle_info(State.t(), message :: term) :: State.t()
  # An import may have finished while there was no watch.
  def handle_info(%{import_watch: request} = state, {request, {:done, _}}), do: notify(state)
  def handle_info(%{import_watch: request} = state, {request, _refusal}), do: retry(state)
  def handle_info(state, {:tiebeam, _cluster, {:kv, :put, @key, _, _}}), do: notify(state)
  def handle_info(state, {:tiebeam, _cluster, {:kv, :unwatched, @key}}), do: retry(state)
  def handle_info(state, :watch_imports), do: start(state)
  def handle_info(state, _message), do: state

  defp notify(state) do
    for {runner, _slot} <- state.runners, do: send(runner, :imported)
    state
  end

  defp retry(state) do
    Process.send_after(self(), :watch_imports, @retry_delay)
    state
  end
end
