"""Notifications to a node's other components about the cluster's topics and users."""


class ClusterListener:
    """Each method does nothing unless it is overridden. `ClusterView.listen` registers a listener."""

    def topic_changed(self, name: str) -> None:
        """Called when a partition's leader or voters change, or a local replica of the topic is opened or closed."""

    def topic_deleted(self, name: str, topic_id: str) -> None:
        """Called when a topic is deleted.
        A starting or lagging node learns this late, so another topic may have the name by then."""

    def credentials_changed(self) -> None:
        """Called when a password or token is changed or removed, or a node's mode of authentication changes."""

    def restored(self) -> None:
        """The cluster's state was replaced as a whole: anything may have changed.
        Deleted topics were reported before."""
