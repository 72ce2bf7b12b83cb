"""The pages of the templates, judged by what two players see in Chromium."""
