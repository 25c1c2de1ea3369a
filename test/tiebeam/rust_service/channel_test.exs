defmodule Tiebeam.RustService.ChannelTest do
  use ExUnit.Case, async: true

  alias Tiebeam.RustService.Channel
  alias Tiebeam.RustService.Channel.{Admission, Frame, Listener, Uploads}

  setup do
    {:ok, %{path: path}} = Listener.open()
    {:ok, service} = :gen_tcp.connect({:local, path}, 0, [:binary, packet: 4, active: false])
    assert_receive {:accepted, ^path, socket}
    channel = Channel.attach(%Channel{node: node(), accepting?: true}, socket)
    %{channel: channel, service: service}
  end

  defp request(channel, id, bytes, function \\ :echo) do
    frame = Frame.encode(:request, id, :binary.copy("x", bytes))
    Channel.request(channel, id, {self(), self(), function}, frame)
  end

  # Returns the kinds and IDs of the frames that the service reads, and answers its pings.
  defp transfer(channel, service) do
    {_status, channel} = Channel.flush(channel)
    Channel.control(channel, :end)
    {pings, frames} = Enum.split_with(read(service), &(&1 == {:control, 0}))
    uploads = Enum.reduce(pings, channel.uploads, fn _, it -> Uploads.acknowledge(it) end)
    {frames, %{channel | uploads: uploads}}
  end

  defp read(service) do
    {:ok, packet} = :gen_tcp.recv(service, 0, 30_000)

    case frames(packet) do
      [control: 0] -> []
      frames -> frames ++ read(service)
    end
  end

  # A request whose start the service must report has the kind `:marked`.
  defp frames(packet) do
    for <<mark::1, kind::7, id::64, size::32, _term::binary-size(size) <- packet>> do
      [{kind, ^id, ""}] = Frame.split(<<kind, id::64, 0::32>>)
      {if(mark == 1, do: :marked, else: kind), id}
    end
  end

  defp parts(id, count), do: List.duplicate({:part, id}, count)

  test "large requests follow each other, and another method's small one overtakes them",
       context do
    channel = context.channel |> request(1, 2_500_000) |> Channel.signal({:demand, 1, 32})
    {frames, channel} = channel |> request(2, 300_000, :other) |> transfer(context.service)
    assert frames == parts(1, 8)

    {frames, _channel} = channel |> request(3, 9, :third) |> transfer(context.service)
    assert frames == [request: 3] ++ parts(1, 2) ++ [call: 1] ++ parts(2, 2)
  end

  test "a large request waits until those before it have started or are cancelled", context do
    channel = Enum.reduce(1..5, context.channel, &request(&2, &1, 2_200_000))

    sent = fn channel ->
      {first, channel} = transfer(channel, context.service)
      {second, channel} = transfer(channel, context.service)
      {first ++ second, channel}
    end

    {frames, channel} = sent.(channel)
    assert frames == parts(1, 9)
    {frames, channel} = sent.(Channel.started(channel, 1))
    assert frames == parts(2, 9)
    {frames, _channel} = sent.(Enum.reduce([3, 2], channel, &Channel.signal(&2, {:cancel, &1})))
    assert frames == [call: 3, call: 2] ++ parts(4, 9)
  end

  test "a method's requests and signals keep their order, whatever their size", context do
    channel = context.channel |> request(1, 9) |> request(2, 300_000) |> request(3, 9)
    channel = channel |> request(4, 300_000) |> request(5, 9)
    channel = Enum.reduce([3, 4], channel, &Channel.signal(&2, {:demand, &1, 32}))
    {frames, _channel} = transfer(channel, context.service)

    assert frames ==
             [request: 1, part: 2, part: 2, request: 3, call: 3] ++
               [part: 4, part: 4, call: 4, request: 5]
  end

  test "small requests share the budget, and need reports only in its second half", context do
    channel = Enum.reduce(1..13, context.channel, &request(&2, &1, 250_000))
    {frames, channel} = transfer(channel, context.service)
    assert frames == Enum.map(1..4, &{:request, &1}) ++ Enum.map(5..9, &{:marked, &1})

    channel = channel |> Channel.deliver({:call, 1, ""}) |> Channel.started(5)
    assert {[marked: 10, marked: 11], channel} = transfer(channel, context.service)
    assert {[], channel} = channel |> Channel.refuse_queued() |> transfer(context.service)
    assert Map.keys(channel.calls) == Enum.to_list(2..11)

    channel = Enum.reduce(2..11, channel, &Channel.deliver(&2, {:call, &1, ""}))
    assert channel.admission == %Admission{}
  end

  test "held requests count towards the default of :max_calls", context do
    channel = Enum.reduce(2..10_001, request(context.channel, 1, 300_000), &request(&2, &1, 9))
    assert map_size(channel.calls) == 10_000
    assert_received {_alias, :failed, :overloaded}
  end

  test "a request that is partly sent can be cancelled or refused", context do
    channel = context.channel |> request(1, 3_000_000) |> request(2, 3_000_000)
    {_frames, channel} = transfer(channel, context.service)
    {frames, channel} = channel |> Channel.signal({:cancel, 1}) |> transfer(context.service)
    assert frames == [call: 1] ++ parts(2, 8)

    assert {[], channel} = channel |> Channel.refuse_queued() |> transfer(context.service)
    assert_received {_alias, :failed, :not_sent}
    assert {channel.calls, channel.uploads} == {%{}, %Uploads{}}
  end

  test "a request that is partly sent fails with its service", context do
    channel = context.channel |> request(1, 3_000_000) |> request(2, 3_000_000)
    {_frames, channel} = transfer(channel, context.service)
    assert Map.keys(Channel.close(channel).calls) == [1]
  end
end
