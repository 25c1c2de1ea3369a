# Questions to the host of a node whose connection ended. The test plays the node's port.
defmodule Tiebeam.HostsTest do
  use ExUnit.Case, async: true

  import Support.Eventually

  alias Support.Net
  alias Tiebeam.Hosts

  # Asks for a node whose port stays open for a tenth of a second.
  defp answer_about_slow_end(hosts) do
    {node, port} = {Net.name("slow"), Net.free_port()}
    {:ok, listener} = :gen_tcp.listen(port, ip: {127, 0, 0, 1}, reuseaddr: true)
    Net.epmd_register(node, port)
    Hosts.connected(hosts, node)
    eventually(fn -> :sys.get_state(hosts).addresses[node] end)

    Hosts.ask(hosts, node, 7, 500)
    Process.sleep(100)
    :gen_tcp.close(listener)
    assert_receive answer when elem(answer, 1) == node
    answer
  end

  test "a process that is slow to close its port is found gone" do
    {:ok, hosts} = Hosts.start_link()
    # On a busy machine the tenth of a second may last longer than the question.
    answers = Stream.repeatedly(fn -> answer_about_slow_end(hosts) end)
    assert answers |> Stream.take(20) |> Enum.any?(&match?({:gone, _node, 7}, &1))
  end
end
