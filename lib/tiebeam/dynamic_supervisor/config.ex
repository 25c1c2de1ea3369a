defmodule Tiebeam.DynamicSupervisor.Config do
  @moduledoc false
  # The options that a supervisor's partitions and runners share.

  @enforce_keys [:cluster, :name, :consistency, :on_give_up] ++
                  [:max_restarts, :max_seconds, :release_timeout]
  defstruct @enforce_keys ++
              [max_children: :infinity, extra_arguments: []] ++
              [unresponsive_timeout: 0, rebalance: [], moves_stateless?: false, writes: nil]

  @type t :: %__MODULE__{
          cluster: Tiebeam.name(),
          name: Tiebeam.Registry.name(),
          consistency: :strong | :eventual,
          on_give_up: :retry | :delete,
          max_restarts: non_neg_integer,
          max_children: non_neg_integer | :infinity,
          extra_arguments: [term],
          max_seconds: pos_integer,
          release_timeout: non_neg_integer | nil,
          unresponsive_timeout: non_neg_integer,
          rebalance: boolean | keyword,
          moves_stateless?: boolean,
          writes: :counters.counters_ref() | nil
        }
end
