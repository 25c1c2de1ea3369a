# What the manual tells an operator to read and run, from an Elixir node beside Rust nodes.
defmodule Integration.RunbookTest do
  use Support.NodeCase, async: true

  alias Support.{Beam, BeamMember, Net, RustMember}

  @moduletag :extended
  @cluster BeamMember.cluster()

  test "the status and the metrics show a zone with a majority of the voters" do
    elixir = start_elixir([], zone: "ams")
    eventually(fn -> status(elixir) =~ "1 of 1 alive" end)
    refute status(elixir) =~ "holds a majority"
    assert metrics(elixir) =~ "tiebeam_zone_majority 0"

    port = Net.free_port()
    start_rust([elixir], ~w(--no-vote --zone fra --http 127.0.0.1:#{port}))
    eventually(fn -> status(elixir) =~ "ams holds a majority of the voters" end)
    assert metrics(elixir) =~ "tiebeam_zone_majority 1"
    eventually(fn -> get(port, "/metrics") =~ "tiebeam_zone_majority 1" end)
    assert get(port, "/status") =~ ~s("majority_zone":"ams")
  end

  defp start_elixir(peers, options, node_options \\ []) do
    node = BeamMember.start_node(Net.name("elixir"), node_options)
    common = [expect: 1..3, profile: :lan, join: Enum.map(peers, & &1.node)]
    {:ok, _pid} = BeamMember.start_tiebeam(node, common ++ options)
    node
  end

  defp start_rust(peers, args) do
    join = Enum.map(peers, & &1.node)
    RustMember.start(Net.name("rust"), join: join, args: ~w(--expect 1..3) ++ args)
  end

  defp status(node), do: rpc(node, "Tiebeam.Status.print(#{inspect(@cluster)})")
  defp metrics(node), do: Beam.on(node, Tiebeam.Metrics, :prometheus, [@cluster])

  # Returns what the code prints, like a release's `rpc` command.
  defp rpc(node, code) do
    script = """
    {:ok, output} = StringIO.open("")
    Process.group_leader(self(), output)
    #{code}
    StringIO.flush(output)
    """

    {output, _binding} = Beam.on(node, Code, :eval_string, [script])
    output
  end

  defp get(port, path) do
    {:ok, _started} = Application.ensure_all_started(:inets)
    {:ok, {_status, _headers, body}} = :httpc.request(~c"http://127.0.0.1:#{port}#{path}")
    to_string(body)
  end
end
