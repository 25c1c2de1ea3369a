defmodule Tiebeam.Outbox.Wire do
  @moduledoc false
  # The calls of an outbox and their replies, which Rust nodes use too.
  #
  # A stopping outbox offers `{:"$tiebeam_outbox", continued?, [{target, message, parcel}]}` to a
  # peer's intake. The reply is the number of messages that the peer has adopted, from the first, or
  # `nil` if it is stopping too. A parcel is a `t:Tiebeam.Native.outbox_parcel/0` with pids in place
  # of their encodings.

  alias Tiebeam.{Native, Registry}

  @type target :: {:name | :group, Registry.name()}
  @type offered :: {target, message :: term, Native.outbox_parcel()}

  defguardp is_u64(value) when is_integer(value) and value in 0..0xFFFF_FFFF_FFFF_FFFF

  @doc "The registered name that receives offers, given that of the cluster server."
  @spec intake(atom) :: atom
  def intake(process), do: :"#{process}_outbox"

  @doc "Returns the meaning of a receiver's reply."
  @spec read_reply(term) :: :ok | :reject | :error | :unknown
  def read_reply(tag) when tag in [:ok, :reject, :error], do: tag
  def read_reply({tag, _detail}) when tag in [:ok, :reject, :error], do: tag
  def read_reply(_reply), do: :unknown

  @spec offer(boolean, [offered]) :: tuple
  def offer(continued?, messages) do
    messages =
      for {target, message, parcel} <- messages,
          do: {target, message, map_pids(parcel, &:erlang.binary_to_term/1)}

    {:"$tiebeam_outbox", continued?, messages}
  end

  @doc "Returns the messages of an offer, up to the first invalid one."
  @spec read_offer(term) :: {:ok, continued? :: boolean, [offered]} | :error
  def read_offer({:"$tiebeam_outbox", continued?, messages})
      when is_boolean(continued?) and length(messages) >= 0 do
    messages =
      for {target, message, parcel} <- Enum.take_while(messages, &valid?/1),
          do: {target, message, map_pids(parcel, &:erlang.term_to_binary/1)}

    {:ok, continued?, messages}
  end

  def read_offer(_request), do: :error

  defp map_pids({age, expires_in, served, copies}, fun) do
    copies = for {id, member} <- copies, do: {id, member && fun.(member)}
    {age, expires_in, Enum.map(served, fun), copies}
  end

  defp valid?({{kind, name}, _message, {age, expires_in, served, copies}})
       when kind in [:name, :group] and is_u64(age) and (is_u64(expires_in) or expires_in == nil) and
              length(served) >= 0 and length(copies) > 0 do
    Registry.validate_name(name) == :ok and Enum.all?(served, &is_pid/1) and
      Enum.all?(copies, &copy?/1)
  end

  defp valid?(_message), do: false

  defp copy?({{<<_sender::128>>, copy, oldest}, member}) when is_u64(copy) and is_u64(oldest),
    do: is_pid(member) or member == nil

  defp copy?(_copy), do: false
end
