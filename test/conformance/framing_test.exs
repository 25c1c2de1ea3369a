# Large, concurrent and invalid packets.
for kind <- Support.Target.kinds() do
  defmodule Support.Target.module(Conformance.FramingTest, kind) do
    use Support.Case, async: true, kind: kind
    import Bitwise

    @moduletag :extended

    defp pattern(size, seed \\ 1) do
      block =
        for i <- 0..4095, into: "", do: <<(i * seed * 2_654_435_761) >>> 7 &&& 0xFFFFFFFF::32>>

      block |> :binary.copy(div(size, byte_size(block)) + 1) |> binary_part(0, size)
    end

    defp echo(u, term, timeout) do
      send({:echo, u.node}, {self(), term})
      assert_receive {pid, echoed} when node(pid) == u.node, timeout
      echoed
    end

    describe "large messages (#{kind})" do
      for size <- [65_535, 65_536, 65_537, 131_072, 1_000_000, 64_000_000] do
        @size size
        test "check 22: a message of #{size} bytes round-trips", %{u: u} do
          binary = pattern(@size)
          # Compare digests to avoid printing a 64 MB diff.
          echoed = echo(u, binary, 120_000)
          assert byte_size(echoed) == @size
          assert :erlang.md5(echoed) == :erlang.md5(binary)
        end
      end

      test "check 22: sizes around a fragment boundary round-trip", %{u: u} do
        for size <- 65_400..65_560//7 do
          binary = pattern(size)
          assert echo(u, binary, 30_000) === binary
        end
      end

      test "check 22: large exit reasons, arguments and results arrive", %{u: u} do
        large = pattern(300_000)
        {pid, ref} = :erlang.spawn_monitor(u.node, :fixture, :exit, [large])
        assert_receive {:DOWN, ^ref, :process, ^pid, reason}
        assert reason === large
        assert Target.on(u, :call, [{:echo, u.node}, large, 30_000]) === large
        Process.flag(:trap_exit, true)
        pid = Target.on(u, :spawn_linked, [self()])
        send(pid, {self(), :linked?})
        assert_receive {^pid, :linked?}
        Process.exit(pid, large)
        assert_receive {:EXIT, ^pid, reason}
        assert reason === large
      end

      test "check 22: a large message of atoms round-trips", %{u: u} do
        term =
          for i <- 1..8_000, do: {:"fragment_#{rem(i, 400)}", pid(:n@h, i, 0, 1), "value #{i}"}

        for _ <- 1..3, do: assert(echo(u, term, 30_000) === term)
      end

      test "check 23: fifty concurrent senders keep per-sender order", %{u: u} do
        senders =
          for sender <- 1..50 do
            Task.async(fn ->
              sizes =
                for i <- 1..12,
                    do: if(rem(i + sender, 3) == 0, do: 150_000 + 997 * i, else: 10 * i)

              for {size, i} <- Enum.with_index(sizes),
                  do: send({:echo, u.node}, {self(), {i, pattern(size, sender)}})

              for {size, i} <- Enum.with_index(sizes) do
                assert_receive {pid, {number, binary}} when node(pid) == u.node, 60_000
                assert number == i
                assert binary === pattern(size, sender)
              end
            end)
          end

        Task.await_many(senders, 120_000)
      end

      test "check 23: concurrent senders on U keep per-sender order", %{u: u} do
        test = self()

        for sender <- 1..20, into: %{} do
          pid = Target.on(u, :spawn_echo, [])

          for i <- 1..10,
              do:
                GenServer.cast(
                  pid,
                  {:send, test, {sender, i, pattern(rem(i, 2) * 200_000 + 100, sender)}}
                )

          {sender, pid}
        end

        for sender <- 1..20, i <- 1..10 do
          assert_receive {^sender, number, binary}, 60_000
          assert number == i
          assert binary === pattern(rem(i, 2) * 200_000 + 100, sender)
        end
      end
    end

    describe "limits (#{kind})" do
      test "check 24: an oversized frame closes only its connection", %{u: u} do
        other = RawPeer.connect!(u.node)

        for length <- [0xFFFFFFFF, 0x7FFFFFFF, 1_073_741_824] do
          raw = RawPeer.connect!(u.node)
          :ok = :inet.setopts(raw.socket, packet: 0)
          :ok = :gen_tcp.send(raw.socket, <<length::32, 112, 131>>)
          # OTP waits for the announced data, up to a gigabyte. A Rust node has a lower limit.
          if length > 1_073_741_824 or @kind == :rust, do: RawPeer.await_closed(raw)
          RawPeer.close(raw)
          RawPeer.round_trip(other)
        end

        RawPeer.close(other)
        assert Target.on(u, :add, [1, 2]) == 3
      end

      if kind == :rust do
        @tag :full
        test "check 24: an oversized send fails without disconnecting", %{u: u} do
          :net_kernel.monitor_nodes(true)
          large = :binary.copy(<<7>>, 257 * 1024 * 1024)

          for to <- [{:echo, u.node}, Target.on(u, :erlang, :whereis, [:echo])] do
            assert {{:system_limit, text}, _call} = catch_exit(GenServer.call(to, large, 120_000))
            assert text =~ "more than 268435456 bytes in a message"
          end

          assert GenServer.call({:echo, u.node}, :small) == :small
          u = u.node
          refute_received {:nodedown, ^u}
          :net_kernel.monitor_nodes(false)
        end
      end

      # Rust only: OTP 25.2 crashes on a fragment count of 0, and allocates whatever a large count
      # announces.
      @tag kind: kind
      test "check 27: an invalid fragment count closes the connection", %{u: u} do
        if @kind == :rust do
          for count <- [0, 0xFFFFFFFFFFFFFFFF, 1 <<< 40] do
            raw = fragments(u)
            raw_pid = RawPeer.pid(raw, 1)
            control = versionless({22, raw_pid, Target.on(u, :erlang, :whereis, [:echo])})
            RawPeer.send_packet(raw, [<<131, 69, 5::64, count::64, 0>>, control, "part"])
            RawPeer.await_closed(raw)
          end
        end

        assert Target.on(u, :add, [1, 2]) == 3
      end

      defp fragments(u), do: RawPeer.connect!(u.node, flags: RawPeer.pass_through() ||| 0x800000)

      defp versionless(term) do
        <<131, bytes::binary>> = encode(term)
        bytes
      end

      test "check 27: interleaved fragments are reassembled", %{u: u} do
        raw = fragments(u)
        raw_pid = RawPeer.pid(raw, 1)
        echo = Target.on(u, :erlang, :whereis, [:echo])

        <<a::binary-size(3), b::binary-size(4), c::binary>> =
          versionless({echo_to(self()), "in three parts"})

        control = versionless({22, raw_pid, echo})
        RawPeer.send_packet(raw, [<<131, 69, 5::64, 3::64, 0>>, control, a])
        RawPeer.send_packet(raw, [<<131, 68, 0>>, control, versionless({self(), :in_between})])
        RawPeer.send_packet(raw, [<<131, 70, 5::64, 2::64>>, b])

        RawPeer.send_packet(raw, [
          <<131, 69, 6::64, 1::64, 0>>,
          control,
          versionless({self(), :complete})
        ])

        RawPeer.send_packet(raw, [<<131, 70, 5::64, 1::64>>, c])
        assert_receive {^echo, :in_between}
        assert_receive {^echo, :complete}
        assert_receive {^echo, "in three parts"}
        RawPeer.close(raw)
      end

      defp echo_to(pid), do: pid

      test "check 27: misordered, duplicate or orphaned fragments close the connection", %{u: u} do
        echo = Target.on(u, :erlang, :whereis, [:echo])

        broken = [
          fn _ -> [[<<131, 70, 5::64, 1::64>>, "part"]] end,
          fn start -> [start, start] end,
          fn start -> [start, [<<131, 70, 5::64, 1::64>>, "part"]] end,
          fn start -> [start, [<<131, 70, 5::64, 3::64>>, "part"]] end,
          fn start -> [start, [<<131, 70, 6::64, 2::64>>, "part"]] end
        ]

        for packets <- broken do
          raw = fragments(u)

          start = [
            <<131, 69, 5::64, 3::64, 0>>,
            versionless({22, RawPeer.pid(raw, 1), echo}),
            <<109, 100::32>>
          ]

          for packet <- packets.(start), do: RawPeer.send_packet(raw, packet)
          RawPeer.await_closed(raw)
        end

        assert Target.on(u, :add, [1, 2]) == 3
      end
    end

    describe "malformed input (#{kind})" do
      test "check 27: an invalid packet closes only its connection", %{u: u} do
        other = RawPeer.connect!(u.node)
        echo = Target.on(u, :erlang, :whereis, [:echo])
        connected = Node.monitor(u.node, true)
        assert connected

        outcomes =
          for {label, packet} <- bad_packets() do
            Task.async(fn ->
              raw = RawPeer.connect!(u.node)
              RawPeer.send_packet(raw, packet.(RawPeer.pid(raw, 1), echo))
              # If the round trip succeeds, the connection was left open.
              RawPeer.send_name_message(raw, :echo, {RawPeer.pid(raw, 7), :still_open})
              outcome = connection_state(raw)
              RawPeer.close(raw)
              {label, outcome}
            end)
          end
          |> Task.await_many(30_000)

        still_open = for {label, :open} <- outcomes, do: label
        assert Enum.sort(still_open) == tolerated(u.kind)

        RawPeer.round_trip(other)
        RawPeer.close(other)
        assert Target.on(u, :add, [1, 2]) == 3
        refute_received {:nodedown, _}
      end

      # OTP does not check the first byte unless distribution headers were negotiated. A Rust node
      # ignores signals to pids with a stale creation, because OTP 25 sends UNLINK_ID to such
      # pids.
      defp tolerated(:beam), do: ["a wrong head"]
      defp tolerated(:rust), do: ["an UNLINK_ID to an earlier life", "an exit to an earlier life"]

      defp connection_state(raw) do
        case RawPeer.receive_signal(raw) do
          :closed -> :closed
          {_, {_, :still_open}} -> :open
          {_, _} -> connection_state(raw)
        end
      end

      # Packets that are invalid on a connection without atom cache and fragments. Each function
      # takes a pid on the peer and the pid of U's `echo`.
      defp bad_packets do
        send_with = fn payload ->
          fn raw_pid, echo -> [112, encode({22, raw_pid, echo}), payload] end
        end

        control = fn control -> fn _, _ -> [112, control] end end

        %{
          "one byte" => fn _, _ -> [112] end,
          "a wrong head" => fn raw_pid, echo -> [113, encode({22, raw_pid, echo}), encode(:x)] end,
          "a distribution header where none is agreed" => fn raw_pid, echo ->
            [131, 68, 0, versionless({22, raw_pid, echo}), versionless(:x)]
          end,
          "a fragment where none is agreed" => fn _, _ -> [<<131, 70, 5::64, 1::64>>, "x"] end,
          "a control message without a version" => fn raw_pid, echo ->
            [112, versionless({22, raw_pid, echo}), encode(:x)]
          end,
          "a control message that is an atom" => control.(encode(:hello)),
          "an empty tuple" => control.(encode({})),
          "an operation that is an atom" => control.(encode({:send, 1, 2})),
          "an unknown operation" => control.(encode({99, 1, 2})),
          "an operation of long ago" => control.(encode({5})),
          "too few elements" => control.(encode({1, 2})),
          "a control message cut off" => control.(<<131, 104, 3, 97>>),
          "no payload" => fn raw_pid, echo -> [112, encode({22, raw_pid, echo})] end,
          "a payload cut off" => send_with.(<<131, 109, 100::32, "short">>),
          "a payload without a version" => send_with.(<<97, 1>>),
          "a tag that does not exist" => send_with.(<<131, 255>>),
          "not a number" => send_with.(<<131, 70, 0x7FF8000000000000::64>>),
          "infinity" => send_with.(<<131, 70, 0x7FF0000000000000::64>>),
          "a map with the same key twice" =>
            send_with.(<<131, 116, 2::32, 97, 1, 97, 1, 97, 1, 97, 2>>),
          "an atom of 256 characters" =>
            send_with.(<<131, 118, 256::16, String.duplicate("a", 256)::binary>>),
          "an atom that is no UTF-8" => send_with.(<<131, 119, 2, 0xC3, 0x28>>),
          "an atom cache reference" => send_with.(<<131, 82, 0>>),
          "a list that announces more than follows" =>
            send_with.(<<131, 108, 0xFFFFFFFF::32, 106>>),
          "a tuple that announces more than follows" =>
            send_with.(<<131, 105, 0xFFFFFFFF::32, 106>>),
          "a big integer that announces more than follows" =>
            send_with.(<<131, 111, 0xFFFFFFFF::32, 0, 1>>),
          "a bitstring with 9 bits in its last byte" => send_with.(<<131, 77, 1::32, 9, 1>>),
          "a compressed term that is none" => send_with.(<<131, 80, 1000::32, "not zlib">>),
          "a link from another node's pid" => fn _, echo ->
            [112, encode({1, pid(:other@h, 1, 0, 1), echo})]
          end,
          "a monitor from another node's pid" => fn _, echo ->
            [112, encode({19, pid(:other@h, 1, 0, 1), echo, reference(:other@h, 1, [1, 2, 3])})]
          end,
          "exit/2 from another node's pid" => fn _, echo ->
            [112, encode({26, pid(:other@h, 1, 0, 1), echo}), encode(:kill)]
          end,
          "a link to a third node's pid" => fn raw_pid, _ ->
            [112, encode({1, raw_pid, pid(:other@h, 1, 0, 1)})]
          end,
          "an exit to an earlier life" => fn raw_pid, echo ->
            [112, encode({24, raw_pid, stale(echo)}), encode(:x)]
          end,
          "an UNLINK_ID of 0" => fn raw_pid, echo -> [112, encode({35, 0, raw_pid, echo})] end,
          "an UNLINK_ID of 65 bits" => fn raw_pid, echo ->
            [112, encode({35, 1 <<< 64, raw_pid, echo})]
          end,
          "an UNLINK_ID to an earlier life" => fn raw_pid, echo ->
            [112, encode({35, 1, raw_pid, stale(echo)})]
          end,
          "a message to an atom as if it were a pid" => fn raw_pid, _ ->
            [112, encode({22, raw_pid, :echo}), encode(:x)]
          end
        }
      end

      test "check 27: an empty atom cache slot closes the connection", %{u: u} do
        raw = RawPeer.connect!(u.node, flags: RawPeer.pass_through() ||| 0x2000)
        # The header has one reference, which is not new: slot 7 of segment 0, which is empty.
        RawPeer.send_packet(raw, [
          <<131, 68, 1, 0x00, 7>>,
          versionless({6, RawPeer.pid(raw, 1), :"", :echo}),
          versionless(:x)
        ])

        RawPeer.await_closed(raw)
        assert Target.on(u, :add, [1, 2]) == 3
      end

      test "check 27: atom cache slots can be overwritten", %{u: u} do
        raw = RawPeer.connect!(u.node, flags: RawPeer.pass_through() ||| 0x2000)
        echo = Target.on(u, :erlang, :whereis, [:echo])
        control = versionless({22, RawPeer.pid(raw, 1), echo})
        message = fn index -> [<<104, 2>>, versionless(self()), <<82, index>>] end

        # Reference 0 is new: segment 7, slot 255.
        RawPeer.send_packet(raw, [<<131, 68, 1, 0x0F, 255, 5, "first">>, control, message.(0)])
        assert_receive {^echo, :first}
        RawPeer.send_packet(raw, [<<131, 68, 1, 0x07, 255>>, control, message.(0)])
        assert_receive {^echo, :first}

        # The header has two references and long lengths (the nibble after the last one). It
        # overwrites the slot and uses it.
        RawPeer.send_packet(raw, [
          <<131, 68, 2, 0xF7, 0x01, 255, 255, 6::16, "second">>,
          control,
          message.(1)
        ])

        assert_receive {^echo, :second}
        RawPeer.send_packet(raw, [<<131, 68, 1, 0x07, 255>>, control, message.(0)])
        assert_receive {^echo, :second}
        RawPeer.close(raw)
      end

      test "packets that OTP tolerates keep the connection open", %{u: u} do
        raw = RawPeer.connect!(u.node)
        raw_pid = RawPeer.pid(raw, 1)
        echo = Target.on(u, :erlang, :whereis, [:echo])
        ref = RawPeer.reference(raw, [1, 2, 3])
        local_ref = reference(u.node, creation(echo), [1, 2, 3])
        other = pid(:other@h, 1, 0, 1)

        RawPeer.send_signal(raw, {24, raw_pid, echo}, :no_link)
        RawPeer.send_signal(raw, {3, raw_pid, echo, :no_link})
        RawPeer.send_signal(raw, {28, raw_pid, echo, local_ref}, :unknown)
        RawPeer.send_signal(raw, {21, raw_pid, echo, local_ref, :unknown})
        RawPeer.send_signal(raw, {36, 77, raw_pid, echo})
        RawPeer.send_signal(raw, {20, raw_pid, echo, ref})
        RawPeer.send_signal(raw, {20, raw_pid, :no_such_name, ref})
        RawPeer.send_signal(raw, {31, local_ref, echo, 0, raw_pid})
        RawPeer.send_signal(raw, {33, raw_pid, local_ref}, :no_alias)
        RawPeer.send_signal(raw, {33, raw_pid, reference(:other@h, 1, [1, 2, 3])}, :no_alias)
        RawPeer.send_signal(raw, {6, raw_pid, :"", :no_such_name}, :hello)
        RawPeer.send_signal(raw, {22, other, echo}, :from_another)
        RawPeer.send_signal(raw, {22, raw_pid, other}, :to_another)
        RawPeer.send_signal(raw, {2, :"", echo}, :old_operation)
        RawPeer.send_signal(raw, {7, other, echo})

        RawPeer.send_packet(raw, [
          112,
          encode({22, raw_pid, echo}),
          encode(:then),
          "bytes that follow"
        ])

        RawPeer.send_packet(raw, [])
        RawPeer.send_signal(raw, {12, :"", echo, {1, 17, 2, raw_pid, 0}}, :traced)
        RawPeer.send_signal(raw, {23, raw_pid, echo, {1, 17, 2, raw_pid, 0}}, :traced)
        assert RawPeer.round_trip(raw) == []
        RawPeer.close(raw)
      end
    end

    describe "floods (#{kind})" do
      test "check 29: a flooded process blocks no senders or neighbours" do
        u = Target.start(@kind)
        slow = Node.spawn(u.node, :fixture, :sleep, [60_000])
        message = pattern(1_000)
        flood = Task.async(fn -> for _ <- 1..50_000, do: send(slow, message) end)

        for i <- 1..20, do: assert(GenServer.call({:echo, u.node}, i, 20_000) == i)
        Task.await(flood, 60_000)
        assert GenServer.call({:echo, u.node}, :after_it, 20_000) == :after_it
      end

      test "check 29: a flood from U reaches a BEAM process", %{u: u} do
        test = self()
        counter = Task.async(fn -> count(20_000, test) end)
        assert Target.on(u, :flood, [counter.pid, {:flood, pattern(100)}, 20_000]) == :ok
        assert Task.await(counter, 60_000) == 20_000
      end

      defp count(n, _test) do
        Enum.reduce(1..n, 0, fn _, counted ->
          receive do: ({:flood, _} -> counted + 1)
        end)
      end

      test "check 29: a flood loses no messages", %{u: u} do
        assert GenServer.call({:sink, u.node}, :reset) == :ok
        for i <- 1..100_000, do: send({:sink, u.node}, {:message, i})
        assert GenServer.call({:sink, u.node}, :count, 60_000) == 100_000
      end
    end
  end
end
