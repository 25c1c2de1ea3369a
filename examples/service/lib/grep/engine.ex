defmodule Grep.Engine do
  @moduledoc """
  Regular expressions without backtracking. The functions are the methods in
  `native/engine/src/main.rs`.
  """

  use Tiebeam.RustService, otp_app: :grep, crate: :engine
end
