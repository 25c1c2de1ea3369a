defmodule Tiebeam.Singleton.NameTest do
  use Support.NodeCase

  @cluster __MODULE__.Cluster

  setup_all do: Support.SingleVoter.start(@cluster)

  def start_link(test) do
    send(test, {:starting, self()})
    receive do: ({:result, result} -> result)
  end

  test "a start retries until the child's name is free" do
    remote = :erlang.binary_to_term(<<131, 88, 119, 3, "a@b", 1::32, 0::32, 1::32>>)
    child = %{id: :child, start: {__MODULE__, :start_link, [self()]}}
    start_supervised!({Tiebeam.Singleton, cluster: @cluster, name: "s", child: child})

    assert_receive {:starting, runner}
    send(runner, {:result, {:error, {:already_started, remote}}})
    assert_receive {:starting, ^runner}
    send(runner, {:result, :ignore})
  end
end
