defmodule Tiebeam.RustService.LogTest do
  use ExUnit.Case

  import Support.Eventually

  alias Tiebeam.RustService.Log

  @moduletag :capture_log

  test "a log burst is paced without loss" do
    file = Support.Scratch.file()
    :ok = :logger.add_handler(__MODULE__, :logger_std_h, %{config: %{file: to_charlist(file)}})
    on_exit(fn -> :logger.remove_handler(__MODULE__) end)
    log = Log.start_link(__MODULE__)

    event =
      &Log.event(log, :erlang.term_to_binary({&1, &2, [], "app", "main.rs", 1}), &1 == :error)

    for number <- 1..600, do: event.(:warning, "noise #{number}")
    event.(:error, "the disk is full")

    eventually(fn ->
      :ok = :logger_std_h.filesync(__MODULE__)
      text = File.read!(file)
      text =~ "the disk is full" and length(:binary.matches(text, "noise ")) == 600
    end)
  end
end
