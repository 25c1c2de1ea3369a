defmodule Tiebeam.RustService.Client do
  @moduledoc false
  # Calls a method that has a single reply. Runs in the calling process.

  alias Tiebeam.RustService.{Batcher, Definition, Request, Router}
  alias Tiebeam.{Structs, Telemetry}

  # A monitor doubles the signals of a call, so only a call that lasts this many milliseconds sets
  # one.
  @unmonitored_time 50

  @spec call(Definition.t(), atom, [term], keyword) :: term
  def call(definition, function, arguments, options) do
    request = Request.new!(definition, function, arguments, options)

    Telemetry.span([:rust_service, :call], Request.span_metadata(request), fn ->
      case Router.run(request, &attempt(request, &1, &2)) do
        {_instance, {:ok, value}} -> value
        {instance, {:failed, reason}} -> raise Request.exception(request, instance, reason)
      end
    end)
  end

  defp attempt(request, {instance, batcher}, timeout) do
    alias = :erlang.alias([:reply])

    case Batcher.deliver(batcher, instance, Request.message(request, :call, alias)) do
      :ok ->
        receive do
          {^alias, tag, value} -> check({tag, value})
        after
          min(timeout, @unmonitored_time) ->
            await(batcher, instance, alias, subtract(timeout, @unmonitored_time))
        end

      not_sent ->
        abandon(alias, not_sent)
    end
  end

  defp await(batcher, instance, alias, timeout) do
    # A monitor would try to reconnect.
    if node(instance) in Node.list(:connected) do
      monitor = Process.monitor(instance)

      receive do
        {^alias, tag, value} ->
          Process.demonitor(monitor, [:flush])
          check({tag, value})

        {:DOWN, ^monitor, :process, _instance, reason} ->
          abandon(alias, {:failed, {:down, reason}})
      after
        timeout ->
          Process.demonitor(monitor, [:flush])
          Batcher.deliver(batcher, instance, {:cancel, alias})
          abandon(alias, {:failed, :timeout})
      end
    else
      abandon(alias, {:failed, {:down, :noconnection}})
    end
  end

  # Returns `failure`, unless the reply has arrived in the meantime. Later replies are dropped.
  defp abandon(alias, failure) do
    :erlang.unalias(alias)

    receive do
      {^alias, tag, value} -> check({tag, value})
    after
      0 -> failure
    end
  end

  @doc "Turns a reply or an item that has an incomplete struct into a failure."
  @spec check(Router.result()) :: Router.result()
  def check({:failed, _reason} = failure), do: failure

  def check({_tag, value} = result) do
    case Structs.check(value) do
      :ok -> result
      {:error, message} -> {:failed, {:bad_reply, message}}
    end
  end

  defp subtract(:infinity, _time), do: :infinity
  defp subtract(timeout, time), do: max(timeout - time, 0)
end
