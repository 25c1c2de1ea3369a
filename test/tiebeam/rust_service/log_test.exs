defmodule Tiebeam.RustService.LogTest do
  use ExUnit.Case

  import Support.Eventually

  alias Tiebeam.RustService.Log

  @moduletag :capture_log

  test "a log burst of several services is paced without loss" do
    file = Support.Scratch.file()
    :ok = :logger.add_handler(__MODULE__, :logger_std_h, %{config: %{file: to_charlist(file)}})
    on_exit(fn -> :logger.remove_handler(__MODULE__) end)
    logs = for _ <- 1..12, do: Log.start_link(__MODULE__)

    event =
      &Log.event(&1, :erlang.term_to_binary({&2, &3, [], "app", "main.rs", 1}), &2 == :error)

    for log <- logs, number <- 1..50, do: event.(log, :warning, "noise #{number}")
    event.(hd(logs), :error, "the disk is full")

    eventually(fn ->
      :ok = :logger_std_h.filesync(__MODULE__)
      text = File.read!(file)
      text =~ "the disk is full" and length(:binary.matches(text, "noise ")) == 600
    end)
  end

  test "the last output omits backtraces, but not other numbered lines" do
    log = Log.start_link(__MODULE__)
    cause = ["Caused by:", "    0: no space left", "memory allocation of 8 bytes failed"]
    frames = for n <- 0..20, line <- ["  #{n}: main", "             at main.rs:1:1"], do: line
    backtrace = ["stack backtrace:" | List.insert_at(frames, 11, "other output")]
    Enum.each(cause ++ backtrace ++ ["Aborted"], &Log.line(log, &1))
    assert Log.tail(log) == cause ++ ["other output", "Aborted"]
    Log.flush(log)
  end
end
