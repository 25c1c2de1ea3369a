defmodule Tiebeam.Registry.Via do
  @moduledoc false
  # OTP's callbacks for names of the form `{:via, Tiebeam.Registry, name}`.

  import Kernel, except: [send: 2]

  alias Tiebeam.Registry
  alias Tiebeam.Registry.{Lookup, Options, Reason}

  # Maximum attempts to register a name that is taken, but free a moment later. Each failed
  # attempt saw a different holder.
  @max_attempts 10

  @spec register_name(Registry.via(), pid) :: :yes | :no
  def register_name(name, pid) do
    {cluster, scope, name, metadata, options} = via(name)
    options = Options.options!(options, [:on_conflict, :resolve])

    case register(
           {cluster, scope, name},
           pid,
           metadata,
           Options.conflict(cluster, options, :exit)
         ) do
      :ok -> :yes
      {:error, {:taken, _holder}} -> :no
      {:error, reason} -> raise ArgumentError, Reason.describe(reason)
    end
  end

  @doc """
  Like `Tiebeam.Registry.register/5`, but tries again if the holder has exited meanwhile. OTP
  looks the holder up next, and a start would fail without a reason.
  """
  @spec register({Tiebeam.name(), atom, term}, pid, term, keyword, pos_integer) ::
          :ok | {:error, Registry.error()}
  def register({cluster, scope, name} = via, pid, metadata, options, attempts \\ @max_attempts) do
    with {:error, {:taken, holder}} = taken when attempts > 1 <-
           Registry.register(cluster, name, pid, metadata, [{:scope, scope} | options]) do
      if Lookup.find(cluster, scope, name) == holder,
        do: taken,
        else: register(via, pid, metadata, options, attempts - 1)
    end
  end

  @spec unregister_name(Registry.via()) :: :ok
  def unregister_name(name) do
    {cluster, scope, name, _metadata, _options} = via(name)
    Registry.unregister(cluster, name, scope: scope)
    :ok
  end

  @spec whereis_name(Registry.via()) :: pid | :undefined
  def whereis_name({cluster, name}), do: Lookup.find(cluster, :default, name) || :undefined
  def whereis_name({cluster, scope, name}), do: Lookup.find(cluster, scope, name) || :undefined

  def whereis_name(name) do
    {cluster, scope, name, _metadata, _options} = via(name)
    Lookup.find(cluster, scope, name) || :undefined
  end

  @spec send(Registry.via(), message) :: message when message: term
  def send(name, message) do
    case whereis_name(name) do
      :undefined -> exit({:badarg, {name, message}})
      pid -> Kernel.send(pid, message)
    end

    message
  end

  defp via({cluster, name}), do: {cluster, :default, name, nil, []}
  defp via({cluster, scope, name}), do: {cluster, scope, name, nil, []}
  defp via({cluster, scope, name, metadata}), do: {cluster, scope, name, metadata, []}
  defp via({_cluster, _scope, _name, _metadata, _options} = name), do: name
end
