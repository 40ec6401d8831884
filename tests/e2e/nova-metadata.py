"""Stands in for Nova's metadata API: answers with the instance that Neutron's agent identified."""

import sys
from http.server import BaseHTTPRequestHandler, HTTPServer


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        body = self.headers.get("X-Instance-ID", "").encode()
        self.send_response(200)
        self.send_header("Content-Type", "text/plain")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


HTTPServer(("", int(sys.argv[1])), Handler).serve_forever()
