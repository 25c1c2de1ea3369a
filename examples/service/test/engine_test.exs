defmodule Grep.EngineTest do
  use ExUnit.Case

  alias Grep.Engine
  alias Tiebeam.RustService
  alias Tiebeam.RustService.Handle

  test "a compiled pattern works in any process" do
    {:ok, regex} = Engine.compile("^error", ignore_case: true)
    assert Task.await(Task.async(fn -> Engine.is_match(regex, "ERROR: disk full") end))
    refute Engine.is_match(regex, "no error")
  end

  test "scan/2 streams the matches" do
    {:ok, regex} = Engine.compile("[0-9]+", [])
    matches = Engine.scan(regex, String.duplicate("a 12 ", 100_000))
    assert Enum.take(matches, 2) == [%{offset: 2, text: "12"}, %{offset: 7, text: "12"}]
  end

  test "compile/2 rejects invalid and oversized patterns" do
    assert {:error, {:syntax, message}} = Engine.compile("(", [])
    assert message =~ "unclosed group"
    assert Engine.compile("a{1000}{1000}", []) == {:error, :too_big}
  end

  test "a closed handle raises" do
    {:ok, regex} = Engine.compile("a", [])
    :ok = Handle.close(regex)
    error = assert_raise RustService.Error, fn -> Engine.is_match(regex, "a") end
    assert error.reason == {:bad_handle, :closed}
  end

  test "a handle from before a restart raises" do
    {:ok, regex} = Engine.compile("a", [])
    :ok = RustService.restart(Engine)
    error = assert_raise RustService.Error, fn -> Engine.is_match(regex, "a") end
    assert error.reason == {:bad_handle, :stale}
  end
end
