defmodule Tiebeam.Secret do
  @moduledoc false
  # Wraps a secret in a closure, so that supervisor and crash reports do not print it.
  #
  # Do not change this module's code. Supervisors keep these closures across release upgrades, and
  # a closure stays valid only while the code that created it is unchanged.

  @type t :: (-> term)

  @spec seal(term) :: t
  def seal(secret), do: fn -> secret end
end
