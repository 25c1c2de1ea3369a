defmodule Tiebeam.Service do
  @moduledoc """
  A process that offers a service, as this node sees it: an element of the list that `Tiebeam.Services` returns.
  """

  alias Tiebeam.{Registry, Table}

  @enforce_keys [:name, :pid, :node, :tags, :meta, :status]
  defstruct @enforce_keys

  @typedoc """
  - `:name` - the name of the service; many processes may offer the same one.
  - `:pid` - the process.
  - `:node` - the node of the process.
  - `:tags` - the tags from the registration.
  - `:meta` - the metadata from the registration, or `nil`.
  - `:status` - the status of the node: `:suspect` if the node did not answer lately but still may.
  """
  @type t :: %__MODULE__{
          name: Registry.name(),
          pid: pid,
          node: node,
          tags: [Registry.name()],
          meta: term,
          status: :alive | :suspect
        }

  @doc false
  # Returns the service for a row of a group, or `nil` if its node, or its process on this node, is gone. Metadata that does not come from
  # `Tiebeam.Services` is ignored.
  @spec of_row(cluster :: atom, {Registry.name(), pid, Registry.metadata(), owner :: node}) ::
          t | nil
  def of_row(cluster, {name, pid, metadata, owner}) do
    status = status(cluster, pid, owner)

    if status in [:alive, :suspect] and (node(pid) != node() or Process.alive?(pid)) do
      {tags, meta} = read(metadata)
      %__MODULE__{name: name, pid: pid, node: node(pid), tags: tags, meta: meta, status: status}
    end
  end

  # A node that is no member has the status of the node that watches its process.
  defp status(cluster, pid, owner) do
    member = Table.Members.get(cluster, node(pid)) || Table.Members.get(cluster, owner)
    member && member.status
  end

  # The metadata may be a struct, which `metadata[:tags]` could not read.
  defp read(%{} = metadata) do
    tags =
      with tags when is_list(tags) <- Map.get(metadata, :tags), do: proper(tags), else: (_ -> [])

    {tags, Map.get(metadata, :meta)}
  end

  defp read(_metadata), do: {[], nil}

  defp proper([tag | tags]), do: [tag | proper(tags)]
  defp proper(_end), do: []
end
