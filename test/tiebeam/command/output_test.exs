defmodule Tiebeam.Command.OutputTest do
  # Not async, because it measures the VM's memory and captures the log.
  use ExUnit.Case

  import ExUnit.CaptureLog

  alias Tiebeam.Command
  alias Tiebeam.Command.Reader
  alias Tiebeam.RustService.Contract

  @moduletag :extended
  @moduletag :capture_log

  setup do
    Process.flag(:trap_exit, true)
    :ok
  end

  for {kind, flood} <- [
        {"short lines", "yes"},
        {"lines on stderr", "yes 'error: connection refused' >&2"},
        {"no line ends", "cat /dev/zero"}
      ] do
    test "a flood of #{kind} beside a blocked logger is dropped, except for its end" do
      test = self()
      done = Path.join(Support.Scratch.dir(), "done")

      log = fn
        "last" -> send(test, :last)
        "first" -> receive do: (:go -> :ok)
        _line -> :ok
      end

      before = :erlang.memory(:total)
      flood = "{ #{unquote(flood)}; } 2>&1 | head -c 600000000 >&2"
      run = "echo first; sleep 0.2; #{flood}; printf '\\nlast\\n'; touch #{done}; exit 3"
      {:ok, command} = Command.start_link(run: run, log: log)
      Support.Eventually.eventually(fn -> File.exists?(done) end)
      Support.Eventually.eventually(fn -> :erlang.memory(:total) - before < 100_000_000 end)

      output =
        capture_log(fn ->
          send(command, :go)
          assert_receive {:EXIT, ^command, {:exited, 3}}
        end)

      assert_received :last
      assert output =~ "lines were not logged"
    end
  end

  test "each line of a burst is logged in order, or counted" do
    test = self()

    output =
      capture_log(fn ->
        {:ok, command} = Command.start_link(run: "seq 200000", log: &send(test, {:line, &1}))
        assert_receive {:EXIT, ^command, {:shutdown, {:exited, 0}}}
      end)

    {:messages, messages} = Process.info(self(), :messages)
    lines = for {:line, line} <- messages, do: String.to_integer(line)
    counts = for [_, n] <- Regex.scan(~r/(\d+) lines were not/, output), do: String.to_integer(n)
    assert lines == Enum.sort(lines) and List.last(lines) == 200_000
    assert length(lines) + Enum.sum(counts) == 200_000
  end

  test "a program that floods and ignores TERM becomes ready, and is killed in time" do
    run = "trap '' TERM; seq 50000; echo ready; seq 50000; sleep 1; exec yes"
    log = fn _line -> Process.sleep(1) end
    {:ok, command} = Command.start_link(run: run, ready: ~r/^ready/, log: log)
    assert Command.stop(command, 1_500) == :killed
  end

  test "a status line is found wherever a read ends" do
    marker = Reader.marker()
    text = "a\x10\n#{marker}ended 7\n"

    for position <- 1..(byte_size(text) - 1) do
      {:ok, reader, :port} = Reader.start(self(), marker, fn -> {:ok, :port} end)
      parts = Tuple.to_list(:erlang.split_binary(text, position))
      for part <- parts, do: send(reader, {:port, {:data, part}})
      Reader.request(reader)
      assert_receive {:batch, 0, entries}
      assert {{:event, {:ended, 7}}, chunks} = List.pop_at(entries, -1)
      assert Enum.map_join(chunks, &elem(&1, 1)) == "a\x10\n"
    end
  end

  test "an executable that floods instead of printing its contract is refused" do
    dir = Support.Scratch.dir()
    Support.UserShell.program(dir, "flood", "exec yes")
    assert {:error, message} = Contract.read(Path.join(dir, "flood"))
    assert message =~ "prints without end"
  end
end
