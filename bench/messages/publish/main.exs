# `bin/bench publish`: the time until all members of a group on a Rust node have received a
# message, which a BEAM node or a Rust node publishes, or sends to each of them. Prints a Markdown
# table. Bytes are those on the loopback interface, so it needs an otherwise idle Linux host.
#
#     COUNT   the number of members (1500)
#     ROUNDS  the number of messages per cell (21)

Code.require_file("../../support/peer.exs", __DIR__)

{:module, sender, binary, _} =
  defmodule Bench.Publish.Sender do
    alias Tiebeam.Group

    @cluster Bench.Cluster
    @group "devices"

    def start(voters) do
      {:ok, _} = Application.ensure_all_started(:tiebeam)
      :ok = :logger.set_primary_config(:level, :error)
      child = Tiebeam.child_spec(name: @cluster, voters: voters, join: voters, data_dir: :memory)
      {:ok, _pid} = :supervisor.start_child(:kernel_safe_sup, child)
    end

    def handle(:count), do: length(Group.members(@cluster, @group))
    def handle({:publish, message}), do: Group.publish(@cluster, @group, message)

    def handle({:send_each, message}),
      do: Enum.each(Group.members(@cluster, @group), &send(&1, message))
  end

defmodule Bench.Publish do
  @receiver :"receiver@127.0.0.1"
  @sender :"sender@127.0.0.1"

  def run(module, binary) do
    {peer, beam} = Bench.Peer.start("beam")
    voters = [@receiver, @sender, beam]
    ports = Enum.map([@receiver, @sender], &start_rust(&1, voters))
    {:module, ^module} = :erpc.call(beam, :code, :load_binary, [module, ~c"bench", binary])
    :erpc.call(beam, module, :start, [voters])

    count = integer("COUNT", 1_500)
    :ok = call(@receiver, {:join, count})
    senders = [BEAM: &:erpc.call(beam, module, :handle, [&1]), Rust: &call(@sender, &1)]
    for {_label, sender} <- senders, do: await(fn -> sender.(:count) == count end, 3_000)

    IO.puts("Milliseconds (kilobytes) per message to #{count} members\n")
    IO.puts("| message | sender | publish | a send to each | ratio |\n|---|---|--:|--:|--:|")

    for {title, message} <- messages(), {label, sender} <- senders do
      {published, sent} =
        Enum.unzip(
          for _round <- 1..integer("ROUNDS", 21),
              do: {measure(sender, {:publish, message}), measure(sender, {:send_each, message})}
        )

      ratio = median(Enum.zip_with(sent, published, &(&1.time / &2.time)))
      IO.puts("| #{title} | #{label} | #{cell(published)} | #{cell(sent)} | #{decimal(ratio)} |")
    end

    Enum.each(ports, &Port.close/1)
    :peer.stop(peer)
  end

  defp messages do
    [
      {"a binary of 20 kB", :binary.copy("x", 20_000)},
      {"20 kB in 400 maps", for(id <- 1..400, do: %{id: id, name: "device #{id}", online: true})},
      {"an atom", :tick}
    ]
  end

  defp measure(sender, request) do
    before = loopback_bytes()
    {time, :ok} = :timer.tc(fn -> with :ok <- sender.(request), do: call(@receiver, :await) end)
    %{time: time, bytes: loopback_bytes() - before}
  end

  defp loopback_bytes do
    [_line, bytes] = Regex.run(~r/\blo:\s*(\d+)/, File.read!("/proc/net/dev"))
    String.to_integer(bytes)
  end

  defp start_rust(node, voters) do
    args = ["#{node}", "#{Node.get_cookie()}", Enum.join(voters, ",")]
    port = Port.open({:spawn_executable, System.fetch_env!("PROGRAM")}, line: 80, args: args)

    receive do
      {^port, {:data, {:eol, ~c"ready"}}} -> port
    after
      60_000 -> raise "#{node} did not start"
    end
  end

  defp await(fun, polls) when polls > 0,
    do: fun.() || (Process.sleep(20) && await(fun, polls - 1))

  defp call(node, request), do: GenServer.call({:bench, node}, request, 60_000)

  defp cell(runs) do
    [time, bytes] = for key <- [:time, :bytes], do: median(Enum.map(runs, & &1[key]))
    "#{decimal(time / 1_000)} (#{div(bytes, 1_000)})"
  end

  defp decimal(number), do: :erlang.float_to_binary(number, decimals: 1)
  defp median(values), do: values |> Enum.sort() |> Enum.at(div(length(values), 2))
  defp integer(name, default), do: name |> System.get_env("#{default}") |> String.to_integer()
end

Bench.Publish.run(sender, binary)
