# npm test, by Vitest, on TypeScript. It needs Node 20 or later.
prepare() {
    echo '{ "type": "module", "scripts": { "test": "vitest run" } }' > package.json
    echo update-notifier=false > .npmrc
    for file in {1..24}; do
        cat > $file.test.ts << END
import { test, expect } from "vitest"
import _ from "lodash"
test.each(_.range(10))("sorts %i", (first: number) => {
    const numbers = _.range(first, 8000 + $file)
    expect(_.sortBy(_.shuffle(numbers))).toEqual(numbers)
})
END
    done
    npm install --silent --no-audit vitest@3 lodash
    ln -s "$(dirname "$(command -v node)")" node-bin
}
clean() { rm -f output; }
run() { PATH=$PATH:$PWD/node-bin NO_COLOR=1 "$@" npm test > output; }
result() { grep -o '[0-9]* passed' output; }
