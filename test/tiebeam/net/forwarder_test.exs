defmodule Tiebeam.Net.ForwarderTest do
  use ExUnit.Case

  import ExUnit.CaptureLog

  alias Tiebeam.Net.Forwarder
  alias Tiebeam.Raft.Leases

  # The same process, as a node of this name would have had it before a restart.
  defp former(pid) do
    bytes = :erlang.term_to_binary(pid)
    creation = :erlang.system_info(:creation) + 1
    :erlang.binary_to_term(binary_part(bytes, 0, byte_size(bytes) - 4) <> <<creation::32>>)
  end

  test "nothing is sent to a process from before this node's restart" do
    refute Forwarder.stale?(self())

    assert capture_log(fn ->
             assert Forwarder.call_one(former(self()), :request, 1_000) == {:error, :noproc}
             assert Forwarder.cast(former(self()), :request) == :ok
             leases = %Leases{cluster: :cluster, table: :ets.new(:leases, []), watchdog: self()}
             [pid, name] = Enum.map([former(self()), "name"], &Tiebeam.Codec.encode/1)
             assert Leases.notify(leases, {:lost, pid, :lock, name, 1}) == :ok
           end) == ""

    assert Forwarder.stale?(former(self()))
  end
end
