"""`cs-cluster docs`: renders the Markdown manual to a static site that works offline, from `file://` URLs.

`site` drives the rendering and `cache` stores the result. The other modules each produce one part of it:

* `sources`: where the manual and the files that it links to are, in a checkout or an installed package.
* `markdown`: parsing, heading anchors and HTML for one page. `highlighting`: code.
* `links`: the targets of links and images. `api_links`: links from code spans to the API reference.
* `navigation`: the sidebar's groups, from the index. `layout`: the HTML around a page's content.
* `search_index`: the data for `static/search.js`.
"""
