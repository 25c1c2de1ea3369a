defmodule Tiebeam.RustService.Instance.Proxy do
  @moduledoc false
  # Lets an `Instance` serve callers on other nodes, which have a handle of a service that they
  # cannot reach as a node. A process per call forwards the replies, because a busy connection
  # would suspend the instance.

  alias Tiebeam.RustService.Channel.Frame

  @doc "Converts a message for a dispatcher to the message of a local caller."
  @spec translate(tuple) :: tuple
  def translate({_kind, alias, caller, function, _arguments, _metadata} = message) do
    {instance, id} = {self(), id(alias)}

    proxy =
      spawn(fn ->
        Enum.each([instance, caller], &Process.monitor/1)
        loop(instance, id, alias)
      end)

    {:request, id, {proxy, proxy, function}, Frame.encode(:call, id, message)}
  end

  def translate(signal), do: {:signal, put_elem(signal, 1, id(elem(signal, 1)))}

  # A hash needs no table, which a cancellation after the reply would outlive. The high bit
  # separates it from the IDs of local calls.
  defp id(alias) do
    <<hash::62, _rest::bits>> = :erlang.md5(:erlang.term_to_binary(alias))
    Bitwise.bsl(1, 62) + hash
  end

  defp loop(instance, id, alias) do
    receive do
      {_proxy, tag, value} ->
        Process.send(alias, {alias, tag, value}, [:noconnect])
        if tag != :failed, do: loop(instance, id, alias)

      {:DOWN, _monitor, :process, _pid, _reason} ->
        send(instance, {:signal, {:cancel, id}})

      :done ->
        :ok
    end
  end
end
