defmodule Tiebeam.RustService.Definition do
  @moduledoc false
  # The options given to `use Tiebeam.RustService`, and the runtime options derived from them.

  alias Tiebeam.{Arguments, Secret}
  alias Tiebeam.Command.Env

  @enforce_keys [:module, :otp_app, :crate, :executable, :options]
  # `:library?` says that the application was compiled as a dependency. `:signatures` are those of
  # a contract file, which the executable must have.
  defstruct @enforce_keys ++ [:name, :release_path, :signatures, library?: false]

  @type t :: %__MODULE__{
          module: module,
          otp_app: atom,
          crate: atom,
          executable: Path.t() | nil,
          release_path: Path.t() | nil,
          options: keyword,
          name: String.t() | nil,
          signatures: [{atom, arity, integer}] | nil,
          library?: boolean
        }

  @defaults [
    cluster: nil,
    timeout: 5_000,
    start_distribution: false,
    hidden: true,
    busy_poll: true,
    threads: nil,
    max_calls: nil,
    max_handles: nil,
    max_memory: nil,
    init_arg: nil,
    drain_timeout: 10_000,
    start_timeout: 60_000,
    stuck_timeout: 30_000,
    on_crash: :restart,
    env: %{}
  ]

  # An hour in milliseconds, which is also above any useful count.
  @max_setting 3_600_000

  @spec new!(module, keyword) :: t
  def new!(module, options) do
    {own, options} =
      options |> Arguments.keyword!() |> Keyword.split([:otp_app, :crate, :executable])

    check!(options)

    for key <- [:otp_app, :crate], own[key] == nil or not is_atom(own[key]) do
      raise ArgumentError,
            "the option #{inspect(key)} is required and must be an atom, " <>
              "got: #{inspect(own[key])}"
    end

    %__MODULE__{
      module: module,
      otp_app: own[:otp_app],
      crate: own[:crate],
      executable: own[:executable] && Path.expand(own[:executable]),
      options: options
    }
  end

  @doc "Merges the options of `use`, those in the application environment, and `overrides`."
  @spec options!(t, keyword) :: map
  def options!(%__MODULE__{} = definition, overrides) do
    configured = Application.get_env(definition.otp_app, definition.module, [])

    definition.options
    |> Keyword.merge(Arguments.keyword!(configured))
    |> Keyword.merge(Arguments.keyword!(overrides))
    |> check!()
  end

  @doc "Drops secrets, so that the definition can appear in crash reports and stack traces."
  @spec without_env(t) :: t
  def without_env(%{options: options} = definition) do
    redacted = if options[:init_arg] != nil, do: :redacted

    %{
      definition
      | options: options |> Keyword.delete(:env) |> Keyword.replace(:init_arg, redacted)
    }
  end

  @spec timeout?(term) :: boolean
  def timeout?(timeout), do: Tiebeam.OptionType.valid?(:timeout, timeout)

  defp check!(options) do
    numbers = [:threads, :max_calls, :drain_timeout, :start_timeout]

    options
    |> Arguments.options!(@defaults)
    |> Arguments.check!(:timeout, "milliseconds or :infinity", &timeout?/1)
    |> Arguments.check!(
      :stuck_timeout,
      "positive milliseconds or :infinity",
      &(&1 != 0 and timeout?(&1))
    )
    |> Arguments.check!(:on_crash, ":restart or :exit", &(&1 in [:restart, :exit]))
    |> Arguments.check!(:cluster, "the name of a cluster", &is_atom/1)
    |> Arguments.check!([:start_distribution, :hidden, :busy_poll], "a boolean", &is_boolean/1)
    |> Arguments.check!(
      numbers,
      "an integer in 1..#{@max_setting}",
      &(&1 == nil or &1 in 1..@max_setting)
    )
    |> Arguments.check!(
      :max_handles,
      "a positive 32-bit integer",
      &(&1 == nil or &1 in 1..0xFFFFFFFF)
    )
    |> Arguments.check!(
      :max_memory,
      "a positive number of bytes",
      &(&1 == nil or (is_integer(&1) and &1 > 0))
    )
    |> Map.update!(:env, &Env.seal!/1)
    |> Map.update!(:init_arg, &seal/1)
    |> then(&Map.put(&1, :init_arg?, &1.init_arg != nil))
  end

  defp seal(value) when value == nil or is_function(value, 0), do: value
  defp seal(value), do: Secret.seal(value)
end
