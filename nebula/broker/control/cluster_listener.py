"""ClusterListener: what the other parts of a node hear of the cluster's topics and users."""

from __future__ import annotations


class ClusterListener:
    """Each method does nothing unless it is overridden. `ClusterView.listen` registers a listener."""

    def topic_changed(self, name: str) -> None:
        """Another node leads one of the topic's partitions, others vote in it, or a replica of it was opened or closed here."""

    def topic_deleted(self, name: str, topic_id: str) -> None:
        """The topic with this id is gone. A node that starts or lags behind hears it late: another one may have the name since."""

    def credentials_changed(self) -> None:
        """A password or a token is another one, or is gone."""

    def restored(self) -> None:
        """The cluster's state was replaced as a whole: anything may have changed. Deleted topics were reported before."""
