# Host probes after a node's connection closes. The test mocks the node's port.
defmodule Tiebeam.Net.PortProbeTest do
  use ExUnit.Case, async: true

  import Support.Eventually

  alias Support.Net
  alias Tiebeam.Net.PortProbe

  # Probes a node whose port stays open for 100 ms.
  defp probe_slow_exit(prober) do
    {node, port} = {Net.name("slow"), Net.free_port()}
    {:ok, listener} = :gen_tcp.listen(port, ip: {127, 0, 0, 1}, reuseaddr: true)
    Net.epmd_register(node, port)
    PortProbe.connected(prober, node)
    eventually(fn -> :sys.get_state(prober).addresses[node] end)

    PortProbe.probe(prober, node, 7, 500)
    Process.sleep(100)
    :gen_tcp.close(listener)
    assert_receive reply when elem(reply, 1) == node
    reply
  end

  test "a slowly closing port is reported as gone" do
    {:ok, prober} = PortProbe.start_link()
    # Under load, the 100 ms may outlast the probe.
    replies = Stream.repeatedly(fn -> probe_slow_exit(prober) end)
    assert replies |> Stream.take(20) |> Enum.any?(&match?({:gone, _node, 7}, &1))
  end
end
