defmodule Tiebeam.Ring.FollowerTest do
  use ExUnit.Case, async: true

  alias Tiebeam.Ring.Follower

  defmodule Loader do
    def on_follow(0, _test), do: raise("on purpose")

    def on_follow(partition, test) do
      {:ok, agent} = Agent.start_link(fn -> Task.await(Task.async(fn -> partition end)) end)
      send(test, {:follows, partition, agent})
    end

    def on_unfollow(partition, test), do: send(test, {:unfollows, partition})
  end

  @tag :capture_log
  test "a failed callback does not affect the others" do
    Follower.follow(Follower.start_link(Loader, self()), [0, 1])
    assert_receive {:follows, 1, _agent}
  end

  test "a follower tolerates only normal linked exits" do
    Process.flag(:trap_exit, true)
    follower = Follower.start_link(Loader, self())
    Follower.follow(follower, [1])
    assert_receive {:follows, 1, first}
    Agent.stop(first)
    Follower.follow(follower, [1, 2])
    assert_receive {:follows, 2, second}
    refute_received {:unfollows, 1}

    Process.exit(second, :kill)
    assert_receive {:EXIT, ^follower, :killed}
  end
end
