defmodule Tiebeam.RustService.Batcher do
  @moduledoc false
  # Forwards small requests to the local instance of a service. The VM makes a system call for
  # each message to another node, so requests that queue up here are sent as one list. The batcher
  # never waits for more, and replies bypass it.

  alias Tiebeam.RustService.Router

  @type t :: {pid, queued :: :atomics.atomics_ref()}

  # Maximum size of a batched request, in bytes. Copying a larger one costs more than it saves.
  @max_bytes 2_048

  # Maximum number of requests per batch, so that the service can work while the next one fills.
  @max_batch 32

  # Maximum number of queued requests. Further callers send directly, so a busy connection
  # suspends them.
  @max_queued 10_000

  @doc "Starts a batcher that is linked to the caller, and exits with it."
  @spec start_link() :: t
  def start_link do
    {owner, queued} = {self(), :atomics.new(1, [])}
    {spawn_link(fn -> loop(Process.monitor(owner), queued) end), queued}
  end

  @doc "Like `Router.deliver/2`, but a call may get `:not_sent` as its reply instead."
  @spec deliver(t | nil, pid, tuple) :: :ok | {:failed, :not_sent}
  def deliver(nil, instance, request), do: Router.deliver(instance, request)

  def deliver({pid, queued}, instance, request) do
    if :erlang.external_size(request) <= @max_bytes and :atomics.get(queued, 1) < @max_queued do
      :atomics.add(queued, 1, 1)
      send(pid, {instance, request})
      :ok
    else
      Router.deliver(instance, request)
    end
  end

  defp loop(owner, queued) do
    receive do
      {instance, request} ->
        batch = [request | take(instance, @max_batch - 1)]
        if Router.deliver(instance, batch) != :ok, do: Enum.each(batch, &refuse/1)
        :atomics.sub(queued, 1, length(batch))
        loop(owner, queued)

      {:DOWN, ^owner, :process, _pid, _reason} ->
        :ok
    end
  end

  defp take(_instance, 0), do: []

  defp take(instance, count) do
    receive do
      {^instance, request} -> [request | take(instance, count - 1)]
    after
      0 -> []
    end
  end

  defp refuse({:cancel, _alias}), do: :ok

  defp refuse({:call, alias, _caller, _function, _arguments, _metadata}),
    do: send(alias, {alias, :failed, :not_sent})
end
