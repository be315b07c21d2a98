"""A program that does the least that a POST of a record needs: twisted.web appends each body to a file, and syncs it.

It prints its port.
"""

import os
from tempfile import TemporaryFile

from twisted.web.resource import Resource
from twisted.web.server import Site


class Appending(Resource):
    isLeaf = True

    def render_POST(self, request):
        os.write(file.fileno(), request.content.read())
        os.fdatasync(file.fileno())
        return b'{"partition": 0, "offset": 0}'


if __name__ == "__main__":
    from twisted.internet import reactor

    with TemporaryFile() as file:
        site = Site(Appending())
        site.log = lambda _request: None
        print(reactor.listenTCP(0, site, interface="127.0.0.1").getHost().port, flush=True)
        reactor.run()
