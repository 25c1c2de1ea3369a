# Elixir copies some constants from Rust, for guards and documentation. They must stay equal.
defmodule ConstantsTest do
  use ExUnit.Case, async: true

  # Each row has a file in lib/tiebeam, an attribute, and the Rust constant or field. A duration
  # is in milliseconds, unless the row names another unit.
  @copies [
    {"registry/name.ex", :max_name_bytes, "core/src/registry", "MAX_NAME_BYTES"},
    {"registry/name.ex", :max_name_depth, "core/src/registry", "MAX_NAME_DEPTH"},
    {"registry/name.ex", :max_meta_bytes, "core/src/registry", "MAX_META_BYTES"},
    {"registry/name.ex", :max_scope_bytes, "core/src/registry", "MAX_SCOPE_BYTES"},
    {"registry/conflicts/resolvers.ex", :timeout, "core/src/registry/command", "resolve_timeout"},
    {"server.ex", :batch_delay, "core/src/raft", "MAX_BATCH_DELAY"},
    {"options.ex", :session_ttl, "core/src/raft", {"MIN_TTL", "MAX_TTL"}},
    {"placement.ex", :max_slots, "core/src/placement", "MAX_SLOTS"},
    {"placement/policy.ex", :max_slots, "core/src/placement", "MAX_SLOTS"},
    {"placement/participant.ex", :default_weight, "core/src/placement", "DEFAULT_WEIGHT"},
    {"placement/participant.ex", :max_weight, "core/src/placement", "MAX_WEIGHT"},
    {"placement/participant.ex", :max_labels, "core/src/placement", "MAX_LABELS"},
    {"placement/participant.ex", :max_label_bytes, "core/src/placement", "MAX_LABEL_BYTES"},
    {"placement/participant.ex", :max_pins, "core/src/placement", "MAX_PINS"},
    {"dynamic_supervisor.ex", :partitions, "core/src/dynamic_supervisor", "PARTITIONS"},
    {"state_machine.ex", :max_command_bytes, "core/src/state_machine", "MAX_COMMAND_BYTES"},
    {"net/forwarder.ex", :max_bytes, "node/src/setup/config", "send_queue"},
    {"net/diagnosis.ex", :epmd_unregister_delay, "node/src/transport", "EPMD_RELEASE_DELAY"},
    {"server/contacts.ex", :code_check_delay, "node/src/cluster/driver", "CODE_CHECK_DELAY"}
  ]

  test "Elixir constants match their Rust definitions" do
    for {file, attribute, location, name} <- @copies do
      assert elixir(file, attribute) == rust(location, name),
             "@#{attribute} in lib/tiebeam/#{file} differs from #{inspect(name)} in #{location}"
    end
  end

  # A longer margin would let suspended work overlap with its successor.
  test "the suspension deadline uses the core's session TTLs and margin" do
    config = File.read!("native/tiebeam_core/src/raft/group/api/config.rs")

    for {profile, attribute} <- [{"LAN", :lan_session_ttl}, {"WAN", :wan_session_ttl}] do
      pattern = ~r/const #{profile}: .*?session: Duration::from_secs\((\d+)\)/s
      [_match, seconds] = Regex.run(pattern, config)
      assert elixir("table/owner.ex", attribute) == String.to_integer(seconds) * 1_000
    end

    divisor = elixir("table/raft.ex", :margin_divisor)

    assert File.read!("native/tiebeam_core/src/raft/group/client/session.rs") =~
             ~r"fn minus_drift.*\n.*as_micros\(\) / #{divisor} \* #{divisor - 1}\)"
  end

  defp elixir(file, attribute) do
    [_line, expression] =
      Regex.run(~r/^  @#{attribute} (.+)$/m, File.read!("lib/tiebeam/#{file}"))

    evaluate(expression)
  end

  defp rust(location, {:microseconds, name}), do: rust(location, name) * 1_000
  defp rust(location, {first, last}), do: rust(location, first)..rust(location, last)

  defp rust(location, name) do
    path = "native/tiebeam_#{location}"

    source =
      ["#{path}.rs", "#{path}/**/*.rs"]
      |> Enum.flat_map(&Path.wildcard/1)
      |> Enum.map_join(&File.read!/1)

    definition = ~r/\b#{name}: (?:\w+ = )?(?:Duration::from_(\w+)\()?(\d[\d_ *<]*)/

    case Regex.scan(definition, source, capture: :all_but_first) do
      [["secs", expression]] -> evaluate(expression) * 1_000
      [[unit, expression]] when unit in ["", "millis"] -> evaluate(expression)
      found -> flunk("expected one definition of #{name} in #{path}, found #{inspect(found)}")
    end
  end

  defp evaluate(expression),
    do:
      elem(
        Code.eval_string(
          "import Bitwise, warn: false\n" <> String.replace(expression, "<<", "<<<")
        ),
        0
      )
end
