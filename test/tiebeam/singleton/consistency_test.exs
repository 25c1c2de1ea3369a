defmodule Tiebeam.Singleton.ConsistencyTest do
  use Support.NodeCase

  alias Tiebeam.Singleton

  @moduletag :capture_log

  @cluster __MODULE__.Cluster

  defp start(consistency) do
    test = self()

    options = [
      cluster: @cluster,
      name: "db",
      consistency: consistency,
      on_active: fn _token -> send(test, {:active, consistency}) end,
      on_passive: fn _reason -> send(test, {:passive, consistency}) end
    ]

    settle = if consistency == :eventual, do: [settle: 10], else: []
    start_supervised!({Singleton, options ++ settle}, id: consistency)
  end

  test "an eventual singleton stands by while a strong one of its name is active" do
    start_supervised!({Tiebeam, name: @cluster, expect: 1, data_dir: :memory})
    eventual = start(:eventual)
    assert_receive {:active, :eventual}

    start(:strong)
    assert_receive {:active, :strong}
    assert_receive {:passive, :eventual}
    assert Singleton.status(eventual) == :passive
    refute_received {:active, :eventual}

    stop_supervised!(:strong)
    assert_receive {:active, :eventual}
  end
end
