defmodule Tiebeam.OptionsTest do
  use ExUnit.Case, async: true

  alias Tiebeam.Options

  test "omitted options use their defaults" do
    assert %{name: A, cluster: "default", join: [], process: :tiebeam, metadata: "", evict: false} =
             options = Options.validate!(name: A)

    assert options.profile == :lan
    assert Options.settings(options).timing == Tiebeam.Native.timing(:lan)
  end

  test "the profile supplies omitted values" do
    assert %{evict: true} = options = Options.validate!(name: A, profile: :fast)
    assert Options.settings(options).timing == Tiebeam.Native.timing(:fast)
    assert %{evict: false} = Options.validate!(name: A, profile: :fast, evict: false)
    assert %{evict: true} = Options.validate!(name: A, evict: true)
  end

  test "documented profile values match the core" do
    timings = Enum.map(Options.profiles(), &Options.validate!(name: A, profile: &1).timing)

    for key <- Map.keys(hd(timings)),
        do: assert({key, Options.documented(key)} == {key, Enum.map(timings, & &1[key])})
  end

  test "explicit values override individual defaults" do
    options = Options.validate!(name: A, join: [:b@h], timing: [reconnect_max: 5_000])
    assert options.join == [:b@h]
    assert %{reconnect_min: 1_000, reconnect_max: 5_000} = options.timing

    assert %{timing: %{gossip_interval: 50, sync_interval: 5}} =
             Options.validate!(name: A, profile: :fast, timing: [sync_interval: 5])
  end

  test "errors name the invalid option" do
    cases = [
      {[], "the option :name is required"},
      {[name: true], "expected the option :name to be an atom, got: true"},
      {[name: "a"], ~s(expected the option :name to be an atom, got: "a")},
      {[name: A, cluster: "blue"], ~r/option :cluster \(did you mean :cluster_id\?\)/},
      {[name: A, cluster_id: :blue],
       "expected the option :cluster_id to be a string, got: :blue"},
      {[name: A, join: :b@h],
       "expected the option :join to be a list of node names, or a string such as \"a@host, b@host\", got: :b@h"},
      {[name: A, timing: [reconnect_max: 0]],
       "expected the option :timing :reconnect_max to be a positive number of milliseconds, got: 0"},
      {[name: A, timing: 5], "expected :timing options to be a keyword list, got: 5"},
      {[name: A, names: B],
       "unknown or repeated option :names (did you mean :name?); the options are " <>
         ":name, :cluster_id, :join, :discovery, :process, :profile, :timing, :metadata, :entries_per_scope, :evict, " <>
         ":voters, :expect, :zone, :voter, :bootstrap_timeout, :down_node_timeout, :ready_when_alone, " <>
         ":replace_after, :data_dir, " <>
         ":session_ttl, :witness, :witness_timeout, :shutdown_grace_period, :on_conflict, :resolve"},
      {[name: A, name: B],
       "unknown or repeated option :name; the options are " <>
         ":name, :cluster_id, :join, :discovery, :process, :profile, :timing, :metadata, :entries_per_scope, :evict, " <>
         ":voters, :expect, :zone, :voter, :bootstrap_timeout, :down_node_timeout, :ready_when_alone, " <>
         ":replace_after, :data_dir, " <>
         ":session_ttl, :witness, :witness_timeout, :shutdown_grace_period, :on_conflict, :resolve"},
      {[name: A, profile: :slow],
       "expected the option :profile to be :lan, :fast or :wan, got: :slow"},
      {[name: A, metadata: :x], "expected the option :metadata to be a binary, got: :x"},
      {[name: A, evict: 1], "expected the option :evict to be true or false, got: 1"},
      {[name: A, timing: [gossip_fanout: -1]],
       "expected the option :timing :gossip_fanout to be a number, got: -1"},
      {[name: A, timing: [sync_every: 1]],
       ~r/^unknown or repeated option :timing :sync_every; the options are/},
      {[name: A, on_conflict: :kill],
       "expected the option :on_conflict to be :exit, :notify or :standby, got: :kill"},
      {[name: A, resolve: &max/2],
       ~r/^expected the option :resolve to be {module, function}, got: &:erlang.max/},
      {[name: A, voters: :b@h],
       "expected the option :voters to be a list of node names, or a string such as \"a@host, b@host\", got: :b@h"},
      {[name: A, voters: [:b@h], expect: 3],
       "the options :voters and :expect are mutually exclusive; set only one of them"},
      {[name: :tiebeam],
       "the options :name and :process must differ, both are :tiebeam: choose another :name, such as MyApp.Cluster"},
      {[name: A, data_dir: :disk],
       "expected the option :data_dir to be :memory or a path, got: :disk"},
      {[name: A, session_ttl: 10],
       "the option :session_ttl must be from 500 to 86400000 ms, got: 10"},
      {:a, "expected options to be a keyword list, got: :a"}
    ]

    for {options, message} <- cases do
      assert_raise ArgumentError, message, fn -> Options.validate!(options) end
    end
  end

  test "the core's validation errors are raised" do
    assert_raise ArgumentError, "the cluster ID must have 1 to 255 bytes, got 256", fn ->
      Options.validate!(name: A, cluster_id: String.duplicate("x", 256))
    end

    assert_raise ArgumentError, ~r/:join: "seed" is not of the form name@host/, fn ->
      Options.validate!(name: A, join: [:seed])
    end

    assert_raise ArgumentError, "metadata must have at most 512 bytes, got 513", fn ->
      Options.validate!(name: A, metadata: String.duplicate("x", 513))
    end

    assert_raise ArgumentError, ~r/^probe_timeout must be shorter than probe_interval/, fn ->
      Options.validate!(name: A, timing: [probe_interval: 500])
    end

    assert_raise ArgumentError, "gossip_fanout must be from 1 to 64, got 65", fn ->
      Options.validate!(name: A, timing: [gossip_fanout: 65])
    end

    assert_raise ArgumentError, ~r/join must name at most 64 nodes, got 65/, fn ->
      Options.validate!(name: A, join: List.duplicate(:b@h, 65))
    end
  end

  test "every option is documented" do
    docs = Options.docs()

    timing = Map.keys(Options.validate!(name: A).timing)

    for option <-
          ~w(name cluster_id join process profile timing metadata evict voters expect data_dir session_ttl)a ++
            timing do
      assert docs =~ "- `:#{option}` ("
    end
  end

  test "the reconnect delays reach the core under its names" do
    options = Options.validate!(name: A, timing: [reconnect_min: 7, reconnect_max: 9])
    assert %{greet_first: 7, greet_max: 9} = Options.settings(options).timing

    assert_raise ArgumentError, ~r/^unknown .*:greet_first/, fn ->
      Options.validate!(name: A, timing: [greet_first: 7])
    end
  end
end
