// The rules for new JavaScript files anywhere in the repository. test/lint.sh names the files.
import js from "@eslint/js"
import globals from "globals"

export default [
  js.configs.recommended,
  { ignores: ["cmd/internal/console/**"], languageOptions: { globals: globals.node } },
  { files: ["cmd/internal/console/**/*.js"], languageOptions: { globals: globals.browser } },
  { files: ["client/js/lib/**/*.js"], languageOptions: { sourceType: "commonjs" } },
]
